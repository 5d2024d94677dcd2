"""Encodes a state or a command exactly, in small steps.

A *document* consists of lines of JSON. This document is `Bank(accounts={"ann": Account(balance=Decimal(5), tags=[])})`:

    {"shapes": [["Bank","accounts"], ["Account","balance"]], "defaults": {"Account": {"tags": …}}, "places": …}
    [[0,1], ["dict",2], "ann", [1,1], ["Decimal","5"]]

The first line is the `Header`. The other lines are lists of *tokens*, which describe the value depth first:

    null, true, 5, 0.5, "ann"   that value
    ["Decimal", "5"]            an atom (`_values`)
    ["dict", 2]                 a container and the number of its items, which follow; keys count as items
    [1, 1]                      an object with shape 1, and the number of its values, which follow
    ["list", 2, "a", "b"]       a container or an object that has only a few scalars, together with these scalars
    ["ref", 7]                  the eighth mutable object of the document, which is stored in this place too

A *shape* is a dataclass with the sorted names of its stored fields, or an enum with a member. A field that has its
default is left out, as in Protocol Buffers. So two releases write the same tokens until a new field is used.

The tokens follow the values, and not the annotations. So a None in a `dict[str, str]` is restored as it was.

No library fits: pickle lets the data run code, and its bytes differ for equal values. cattrs and msgspec split shared
objects, convert values to their annotations, and cannot pause.
"""

import json
from collections import deque
from collections.abc import Collection, Iterable, Iterator
from enum import Enum, Flag
from itertools import chain
from typing import Any, Final, TypedDict

from coord_client.recipes.replicated._schema import Record, Schema, items_of, stored_name
from coord_client.recipes.replicated._values import ATOMS, MAPPINGS, SCALARS, SEQUENCES

LINE_TOKENS: Final = 1000
"""Tokens in one line. A line is one step, of a few milliseconds."""

INLINE_ITEMS: Final = 32
"""Most scalars in one token."""

Shape = tuple[Any, ...]

_LEFT_OUT: Final = -1
_to_json: Final = json.JSONEncoder(ensure_ascii=False, check_circular=False, separators=(",", ":")).encode


class Header(TypedDict, total=False):
    """The first line of a document. All names are stored names."""

    shapes: list[Shape]
    defaults: dict[str, dict[str, tuple[list[Shape], list[Any]]]]
    """Shapes and tokens of the writer's defaults, by class and field. A changed default never changes stored data."""
    places: dict[str, dict[str, str]]
    """The only class in a field's annotation, by class and field. A reader recognizes a renamed class by its place."""
    enums: list[str]
    """The classes that are enums."""
    frozen: list[str]
    """The dataclasses whose objects are values, which a "ref" does not count."""
    root: str
    """The class of a state."""


def to_line(value: Any) -> bytes:
    """Return a value as JSON. Escapes would join two surrogates to one character, so the text has none."""
    return _to_json(value).encode("utf-8", "surrogatepass")


def describe_classes(schema: Schema, only: Collection[type] | None = None) -> Header:
    """Return the part of a header that is the same in all documents of a schema, or of some of its classes."""
    kinds = schema.names if only is None else only
    enums = [stored_name(kind) for kind in kinds if kind not in schema.records]
    header: Header = {"enums": enums} if enums else {}
    for kind, record in schema.records.items():
        if kind not in kinds:
            continue
        if record.is_value:
            header.setdefault("frozen", []).append(stored_name(kind))
        for name, classes in record.classes.items():
            if len(classes) == 1:
                header.setdefault("places", {}).setdefault(stored_name(kind), {})[name] = stored_name(*classes)
        for name, default in record.defaults.items():
            header.setdefault("defaults", {}).setdefault(stored_name(kind), {})[name] = encode_at_once(schema, default)
    return header


def encode_at_once(schema: Schema, value: Any) -> tuple[list[Shape], list[Any]]:
    """Return the shapes and the tokens of a small value. Raises `TypeError`."""
    encoder = Encoder(schema, is_strict=True)
    while True:
        tokens = list(chain.from_iterable(encoder.lines(value)))
        if not encoder.must_repeat():
            return list(encoder.shapes), tokens


class Encoder:
    """Produces the tokens of one document. Its methods raise `TypeError` for a value that cannot be stored.

    `is_strict`: refuse attributes that are not fields. That makes Python create a dictionary for each object, which
    doubles the pauses of the garbage collector. So a replica checks only the short-lived copies of its state.
    """

    def __init__(self, schema: Schema, *, is_strict: bool) -> None:
        self._schema = schema
        self._is_strict = is_strict
        self.shapes: dict[Shape, int] = {}
        self._numbers: dict[int, int] = {}
        """Number of each mutable object, by its id; `_LEFT_OUT` for a part of a field that has its default."""
        self._count = 0
        self._shared: set[int] = set()
        """Ids of objects that must not be left out, because they are stored in several places."""
        self._is_exact = True

    def must_repeat(self) -> bool:
        """Return whether an object was left out that has turned out to be shared. If so, prepare for another pass."""
        if self._is_exact:
            return False
        self.shapes, self._numbers, self._count, self._is_exact = {}, {}, 0, True
        return True

    def begin_root(self, root: Any) -> tuple[list[Any], dict[str, Any]]:
        """Return the token of a dataclass, and its stored fields. Pass the value of each field to `lines`."""
        record = self._schema.records[type(root)]
        if not record.is_value:
            self._refer_to(root)
        fields = self._stored_fields(record, root)
        return [self._shape(record.kind, fields), len(fields)], fields

    def lines(self, value: Any) -> Iterator[list[Any]]:
        """Yield the tokens of a value, line by line. The depth of the value has no limit."""
        line: list[Any] = []
        stack: list[Iterator[Any]] = [iter((value,))]
        while stack:
            for item in stack[-1]:
                if len(line) == LINE_TOKENS:
                    yield line
                    line = []
                if type(item) in SCALARS:
                    line.append(item)
                    continue
                token, parts = self._split(item)
                line.append(token)
                if parts is not None:
                    stack.append(iter(parts))
                    break
            else:
                stack.pop()
        yield line

    def _split(self, value: Any) -> tuple[list[Any], Iterable[Any] | None]:
        """Return the token of a value, and the items that follow that token."""
        kind = type(value)
        tag: Any
        items: Iterable[Any]
        if record := self._schema.records.get(kind):
            if not record.is_value and (reference := self._refer_to(value)):
                return reference, None
            fields = self._stored_fields(record, value)
            tag, count, items = self._shape(kind, fields), len(fields), fields.values()
        elif kind in SEQUENCES or kind in MAPPINGS:
            if kind is not tuple and (reference := self._refer_to(value)):
                return reference, None
            tag = f"deque:{value.maxlen}" if kind is deque and value.maxlen is not None else kind.__name__
            count, items = len(value) * (2 if kind in MAPPINGS else 1), items_of(value)
        elif kind in ATOMS:
            return [kind.__name__, ATOMS[kind].encode(value)], None
        elif isinstance(value, Enum) and kind in self._schema.names:
            # A name is safer than a value, because `auto()` gives other values when a member is inserted.
            names = sorted(str(each.name) for each in value) if isinstance(value, Flag) else [value.name]
            if isinstance(value, Flag) and sum(each.value for each in value) != value.value:
                raise TypeError(f"{value!r} has bits without a name; use an int")
            return [self._shape(kind, names), 0], None
        else:
            raise TypeError(f"a value has the type {kind.__name__}, which no annotation names")
        if count <= INLINE_ITEMS and SCALARS.issuperset(map(type, items := list(items))):
            return [tag, count, *items], None
        return [tag, count], items

    def _shape(self, kind: type, names: Collection[str]) -> int:
        return self.shapes.setdefault((self._schema.names[kind], *names), len(self.shapes))

    def _refer_to(self, mutable: Any) -> list[Any] | None:
        """Return the token that refers to an earlier place of an object; None if this is its first place."""
        number = self._numbers.setdefault(id(mutable), self._count)
        if number == self._count:
            self._count += 1
            return None
        if number == _LEFT_OUT:
            self._shared.add(id(mutable))
            self._is_exact = False
        return ["ref", number]

    def _stored_fields(self, record: Record, value: Any) -> dict[str, Any]:
        if self._is_strict:
            record.refuse_other_attributes(value)
        fields, defaults = {}, record.defaults
        for name, attribute in record.sorted_attributes:
            item = getattr(value, attribute)
            if name not in defaults or not self._leaves_out(item, defaults[name]):
                fields[name] = item
        return fields

    def _leaves_out(self, value: Any, default: Any) -> bool:
        mutables: list[Any] = []
        if not self._schema.is_same(value, default, mutables):
            return False
        if not mutables:
            return True
        ids = dict.fromkeys(map(id, mutables), _LEFT_OUT)
        if len(ids) < len(mutables) or any(each in self._numbers or each in self._shared for each in ids):
            return False
        for part in mutables:
            if self._is_strict and (record := self._schema.records.get(type(part))):
                record.refuse_other_attributes(part)
        self._numbers |= ids
        return True
