"""Reads the annotations of a state or a command, and refuses the types that cannot be replicated exactly."""

import dataclasses
from collections import Counter, abc, defaultdict
from collections.abc import Callable, Iterable
from dataclasses import MISSING, dataclass, field
from enum import Enum
from functools import cached_property
from inspect import getmembers_static
from itertools import chain, cycle
from types import UnionType
from typing import Annotated, Any, Final, Literal, NewType, Union, get_args, get_origin, get_type_hints

from coord_client.recipes.replicated._values import ATOMS, MAPPINGS, SCALARS, SEQUENCES

Checker = Callable[[Any], str | None]
"""Describes how a value differs from an annotation, as in ".amount has the type str, not int"; None if it fits."""

REPLACEMENTS: Final[tuple[tuple[Any, str], ...]] = (
    (abc.Set, "dict[T, None], because the order of a set differs between processes"),
    (defaultdict, "dict[K, V] with setdefault, because a read changes a defaultdict"),
    (abc.Mapping, "dict[K, V] or a dataclass"),
    (bytearray, "bytes"),
    (tuple, "tuple[T, ...] or a frozen dataclass"),
    (abc.Iterable, "list[T]"),
    (object, "a dataclass, a str, or a union of exact types"),
)
"""The advice for an unsupported type, by its first matching base class."""


@dataclass(slots=True, eq=False)
class Record:
    """A dataclass. The keys of all its dictionaries are the stored names of the fields."""

    kind: type
    is_value: bool
    """Whether the objects are frozen and compare by value, so that their identity has no meaning."""
    place: str = ""
    """The fields that lead from the root to the first annotation with this class, such as `accounts.owner.`."""
    attributes: dict[str, str] = field(default_factory=dict)
    """Name of each field in the code, in the order of the class."""
    defaults: dict[str, Any] = field(default_factory=dict)
    """The constant defaults. A factory such as `uuid4` or `date.today` is not a constant default."""
    classes: dict[str, set[type]] = field(default_factory=dict)
    """The dataclasses and enums in each field's annotation."""
    sorted_attributes: list[tuple[str, str]] = field(default_factory=list)
    """The items of `attributes`, in the order in which the fields are stored."""

    def refuse_other_attributes(self, value: Any) -> None:
        """Raise `TypeError` if an object has an attribute that is not a field."""
        if others := getattr(value, "__dict__", {}).keys() - self.attributes.values():
            raise TypeError(f"{self.kind.__name__}.{min(others)} is not a field; declare it with an annotation")


def stored_name(kind: type) -> str:
    """Return the name of a class in the log and in snapshots."""
    return str(vars(kind).get("__stored_as__", kind.__name__))


def members_of(annotation: Any) -> list[Any]:
    """Return the members of a union, without aliases. Any other annotation is its own only member."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin in (Union, UnionType):
        return [member for argument in arguments for member in members_of(argument)]
    if origin in (Annotated, Final):
        return members_of(arguments[0])
    if isinstance(annotation, NewType):
        return members_of(annotation.__supertype__)
    if hasattr(annotation, "__value__"):  # of `type Command = …`, since Python 3.12
        return members_of(annotation.__value__)
    return [type(None) if annotation is None else annotation]


def annotations_of(owner: Any) -> dict[str, Any]:
    """Return the annotations of a class or a function. Raises `TypeError`."""
    try:
        return get_type_hints(owner)
    except NameError as error:
        raise TypeError(f"{owner.__qualname__}: {error}; define that class at the top level of the module") from None


class Schema:
    """All classes that an annotation names, directly or in their fields. Raises `TypeError`, which names `subject`."""

    def __init__(self, annotation: Any, subject: str) -> None:
        self.classes: dict[str, type] = {}
        """The dataclasses and enums by their stored names. No data can select any other class."""
        self.records: dict[type, Record] = {}
        self._checkers: dict[type, Checker] = {}
        try:
            self.check = self._read(annotation, subject, "", set())
        except RecursionError:
            raise TypeError(f"{subject} has a type alias that refers to itself; use a dataclass") from None
        self.names = {kind: name for name, kind in self.classes.items()}
        for record in self.records.values():
            self._read_defaults(record)

    def is_same(self, value: Any, other: Any, mutables: list[Any]) -> bool:
        """Return whether two values are exactly alike. Add the mutable parts of `value` to `mutables`."""
        kind = type(value)
        if kind is not type(other):
            return False
        if kind in SCALARS or kind in ATOMS:  # 0.0 and -0.0 are equal, and so are the decimals 1 and 1.00
            return bool(value is other or value == other) and repr(value) == repr(other)
        pairs: Iterable[tuple[Any, Any]]
        if record := self.records.get(kind):
            pairs = ((getattr(value, name), getattr(other, name)) for name in record.attributes.values())
        elif kind not in MAPPINGS and kind not in SEQUENCES:
            return value is other and isinstance(value, Enum)
        elif len(value) != len(other) or getattr(value, "maxlen", None) != getattr(other, "maxlen", None):
            return False
        else:
            pairs = zip(items_of(value), items_of(other), strict=True)
        if kind is not tuple and not (record and record.is_value):
            mutables.append(value)
        return all(self.is_same(one, two, mutables) for one, two in pairs)

    def _read(self, annotation: Any, subject: str, place: str, found: set[type]) -> Checker:
        """Return the checker of an annotation, and add its classes to `found`."""
        members = members_of(annotation)
        plain: set[type] = set()
        nested: defaultdict[type, list[Checker]] = defaultdict(list)
        for member in members:
            kind, arguments = get_origin(member) or member, get_args(member)
            if kind in SCALARS or kind in ATOMS:
                plain |= {float, int} if kind is float else {kind}
            elif kind is Literal:
                for choice in arguments:
                    self._read(type(choice), subject, place, found)
                    nested[type(choice)].append(_choice_checker(arguments))
            elif kind in MAPPINGS | SEQUENCES and arguments:
                parts = (*arguments, int) if kind is Counter else arguments
                checkers = [self._read(part, subject, place, found) for part in parts if part is not ...]
                nested[kind].append(_items_checker(checkers, is_fixed=kind is tuple and ... not in parts))
            elif isinstance(member, type) and issubclass(member, Enum):
                self._add_class(member, found)
                plain.add(member)
            elif isinstance(member, type) and dataclasses.is_dataclass(member):
                self._add_class(member, found)
                variant = f"{stored_name(member)}." if len(set(members) - SCALARS) > 1 else ""
                nested[member].append(self._checkers.get(member) or self._read_record(member, place + variant))
            else:
                base = kind if isinstance(kind, type) else object
                advice = next(advice for parent, advice in REPLACEMENTS if issubclass(base, parent))
                raise TypeError(f"{subject} has the type {_name(member)}, which is not supported; use {advice}")
        return _union_checker(plain, dict(nested), " or ".join(map(_name, members)))

    def _add_class(self, kind: type, found: set[type]) -> None:
        if self.classes.setdefault(stored_name(kind), kind) is not kind:
            raise TypeError(f"two classes have the name {stored_name(kind)}; rename one of them")
        found.add(kind)

    def _read_record(self, kind: Any, place: str) -> Checker:
        if kind.__new__ is not object.__new__:
            raise TypeError(f"{kind.__name__} inherits from a built-in type or has __new__; use a plain dataclass")
        for name, _ in getmembers_static(kind, lambda member: isinstance(member, cached_property)):
            raise TypeError(f"{kind.__name__}.{name} keeps state outside of the fields; use a plain property")
        checkers: dict[str, Checker] = {}

        def check(value: Any) -> str | None:
            for attribute, checker in checkers.items():
                if problem := checker(getattr(value, attribute)):
                    return f".{attribute}{problem}"
            return None

        self._checkers[kind] = check  # a field may contain its own class
        options = kind.__dataclass_params__
        record = self.records[kind] = Record(kind, options.frozen and options.eq, place)
        annotations = annotations_of(kind)
        for each in dataclasses.fields(kind):
            name, subject = each.metadata.get("stored_as", each.name), f"{kind.__name__}.{each.name}"
            if record.attributes.setdefault(name, each.name) != each.name:
                raise TypeError(f"{subject}: another field is stored as {name} too; choose another name")
            found = record.classes[name] = set()
            checkers[each.name] = self._read(annotations[each.name], subject, f"{place}{name}.", found)
        record.sorted_attributes = sorted(record.attributes.items())
        return check

    def _read_defaults(self, record: Record) -> None:
        for name, each in zip(record.attributes, dataclasses.fields(record.kind), strict=True):
            factory = each.default_factory
            one, two = (each.default, each.default) if factory is MISSING else (factory(), factory())
            mutables: list[Any] = []
            is_constant = self.is_same(one, two, mutables) and self.is_same(two, one, mutables)
            if is_constant and len(set(map(id, mutables))) == len(mutables) and not _may_vary(each, one):
                record.defaults[name] = one


def _may_vary(declared: dataclasses.Field[Any], default: Any) -> bool:
    """Return whether a field's factory may read the clock or the host, even if two calls have given the same result.

    A constant string, number or date needs no factory. Empty values, such as the result of `int`, are constant.
    """
    if declared.default_factory is MISSING:
        return False
    if dataclasses.is_dataclass(default):
        return any(_may_vary(each, getattr(default, each.name)) for each in dataclasses.fields(default))
    return (type(default) in SCALARS or type(default) in ATOMS) and bool(default)


def items_of(container: Any) -> Iterable[Any]:
    """Return the items of a sequence, or the keys and values of a mapping in turns."""
    return chain.from_iterable(container.items()) if type(container) in MAPPINGS else container


def _name(annotation: Any) -> str:
    return annotation.__name__ if isinstance(annotation, type) else str(annotation)


def _union_checker(plain: set[type], nested: dict[type, list[Checker]], expected: str) -> Checker:
    def check(value: Any) -> str | None:
        kind = type(value)
        if kind in plain:
            return None
        problem = None
        for checker in nested.get(kind, ()):
            if (problem := checker(value)) is None:
                return None
        return problem or f" has the type {kind.__name__}, not {expected}"

    return check


def _choice_checker(choices: tuple[Any, ...]) -> Checker:
    return lambda value: None if value in choices else f" is {value!r:.80}, which is not in {choices}"


def _items_checker(checkers: list[Checker], *, is_fixed: bool) -> Checker:
    def check(container: Any) -> str | None:
        if is_fixed and len(container) != len(checkers):
            return f" has {len(container)} items, not {len(checkers)}"
        for checker, item in zip(cycle(checkers), items_of(container), strict=False):
            if problem := checker(item):
                return f"[…]{problem}"
        return None

    return check
