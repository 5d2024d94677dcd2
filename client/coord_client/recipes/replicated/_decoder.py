"""Decodes the documents of `_encoder`, in small steps.

Objects are restored without `__init__` and `__post_init__`, which have already run in the process that created them.
"""

import json
from collections import deque
from collections.abc import Callable
from enum import Enum, Flag
from functools import partial, reduce
from operator import or_
from typing import Any, Final, NamedTuple

from coord_client.recipes.replicated._encoder import LINE_TOKENS, Header, Shape, describe_classes, encode_at_once
from coord_client.recipes.replicated._schema import Record, Schema
from coord_client.recipes.replicated._values import ATOMS, MAPPINGS

_from_json: Final = json.JSONDecoder().raw_decode


class Builder(NamedTuple):
    """Restores one kind of value in two steps, so that its items can refer to it."""

    create: Callable[[], Any]
    fill: Callable[[Any, list[Any]], Any]
    """Adds items to the result of `create`, and returns the value."""
    is_mutable: bool = True
    takes_parts: bool = False
    """Whether `fill` can be called several times."""


def fill_sequence(sequence: Any, items: list[Any]) -> Any:
    sequence.extend(items)
    return sequence


def _fill_mapping(mapping: Any, items: list[Any]) -> Any:
    for key, value in zip(items[::2], items[1::2], strict=True):  # `Counter.update` would count the pairs
        mapping[key] = value
    return mapping


def _constant(value: Any) -> Builder:
    return Builder(lambda: value, lambda value, _: value, is_mutable=False)


_ATOMS: Final = {kind.__name__: atom.decode for kind, atom in ATOMS.items()}
_CONTAINERS: Final[dict[Any, Builder]] = {
    "tuple": Builder(tuple, lambda _, items: tuple(items), is_mutable=False),
    **{kind.__name__: Builder(kind, fill_sequence, takes_parts=True) for kind in (list, deque)},
    **{kind.__name__: Builder(kind, _fill_mapping, takes_parts=True) for kind in MAPPINGS},
}


def from_line(line: bytes) -> Any:
    return _from_json(line.decode("utf-8", "surrogatepass"))[0]


class Decoder:
    """Restores one value from its tokens. Invalid tokens may cause any exception."""

    def __init__(self, builders: dict[Any, Builder]) -> None:
        self._builders = builders
        self._mutables: list[Any] = []
        self._stack: list[tuple[Builder, Any, list[Any], int]] = []
        """Each unfinished value with its builder, and the `_items` and `_missing` of the value around it."""
        self._items: list[Any] = []
        """Items of the innermost unfinished value that are not added to it yet."""
        self._missing = 1
        """Number of further items of that value."""

    def feed(self, tokens: list[Any]) -> None:
        stack, items, missing = self._stack, self._items, self._missing
        for token in tokens:
            if type(token) is not list:
                value = token
            elif token[0] == "ref":
                value = self._mutables[token[1]]
            elif token[0] in _ATOMS:
                value = _ATOMS[token[0]](token[1])
            else:
                builder = self._builders.get(token[0]) or _bounded_deque(token[0])
                value = builder.create()
                if builder.is_mutable:
                    self._mutables.append(value)
                if token[1] > len(token) - 2:
                    stack.append((builder, value, items, missing))
                    items, missing = [], token[1]
                    continue
                value = builder.fill(value, token[2:])
            items.append(value)
            missing -= 1
            while not missing and stack:
                builder, value, outer, missing = stack.pop()
                outer.append(builder.fill(value, items))
                items, missing = outer, missing - 1
            if len(items) == LINE_TOKENS and stack[-1][0].takes_parts:
                stack[-1][0].fill(stack[-1][1], items)
                items = []
        self._items, self._missing = items, missing

    def finish(self) -> Any:
        if self._missing:
            raise ValueError("the data is not exactly one value")
        return self._items[0]


def _bounded_deque(tag: str) -> Builder:
    return Builder(partial(deque, maxlen=int(tag.removeprefix("deque:"))), fill_sequence, takes_parts=True)


def decode_at_once(builders: dict[Any, Builder], tokens: list[Any]) -> Any:
    """Return a small value."""
    if len(tokens) == 1:  # most commands and defaults; a `Decoder` would take 35 to 60 % longer
        token = tokens[0]
        if type(token) is not list:
            return token
        if (builder := builders.get(token[0])) and token[1] == len(token) - 2:
            return builder.fill(builder.create(), token[2:])
    decoder = Decoder(builders)
    decoder.feed(tokens)
    return decoder.finish()


class Binding:
    """Matches the classes and fields in a document's header with this program's classes.

    `root` is the class of a state, whose name is not part of the data.
    """

    def __init__(self, header: Header, schema: Schema, root: type | None = None) -> None:
        self._header = header
        self._schema = schema
        self._classes = schema.classes | ({} if root is None else {header["root"]: root})
        """This program's class for each of the writer's names."""
        owners = list(self._classes)
        for owner in owners:
            record = schema.records.get(self._classes[owner])
            for field, name in header.get("places", {}).get(owner, {}).items():
                if name not in self._classes and record and len(record.classes.get(field, ())) == 1:
                    (self._classes[name],) = record.classes[field]
                    owners.append(name)

    def builders(self, shapes: list[Shape]) -> dict[Any, Builder]:
        """Return the builder for each tag. Raises `ValueError` if this program would lose or invent data."""
        return _CONTAINERS | {number: self._builder(*shape) for number, shape in enumerate(shapes)}

    def _builder(self, name: str, *names: str) -> Builder:
        kind = self._classes.get(name)
        if kind is None or issubclass(kind, Enum) != (name in self._header.get("enums", ())):
            raise ValueError(f"this program does not know the class {name}")
        if not issubclass(kind, Enum):
            return self._record_builder(name, self._schema.records[kind], names)
        if unknown := set(names) - kind.__members__.keys():
            raise ValueError(f"this program does not know {name}.{min(unknown)}")
        members = [kind[each] for each in names]
        return _constant(reduce(or_, members, kind(0)) if issubclass(kind, Flag) else members[0])

    def _record_builder(self, name: str, record: Record, stored: tuple[str, ...]) -> Builder:
        if unknown := set(stored) - record.attributes.keys():
            raise ValueError(f"this program does not know the field {name}.{min(unknown)}, which is in use")
        absent = [field for field in record.attributes if field not in stored]
        defaults = [self._default(name, record, field) for field in absent]
        order = [(attribute, [*stored, *absent].index(field)) for field, attribute in record.attributes.items()]
        # The built-in function is three times as fast, but frozen classes refuse it.
        kind: Any = record.kind
        assign: Any = setattr if kind.__setattr__ is object.__setattr__ else object.__setattr__

        def fill(value: Any, items: list[Any]) -> Any:
            for default in defaults:
                items.append(default())
            for attribute, index in order:
                assign(value, attribute, items[index])
            return value

        return Builder(
            partial(object.__new__, record.kind), fill, is_mutable=name not in self._header.get("frozen", ())
        )

    def _default(self, name: str, record: Record, field: str) -> Callable[[], Any]:
        """Return the factory for a field that is left out. The writer's default counts if the writer had the field."""
        if written := self._header.get("defaults", {}).get(name, {}).get(field):
            binding, (shapes, tokens) = self, written
        elif field in record.defaults:
            binding = Binding(describe_classes(self._schema), self._schema)
            shapes, tokens = encode_at_once(self._schema, record.defaults[field])
        else:
            raise ValueError(f"the data lacks the field {name}.{field}; give that field a constant default")
        if type(tokens[0]) is not list:
            return lambda: tokens[0]
        return partial(decode_at_once, binding.builders(shapes), tokens)
