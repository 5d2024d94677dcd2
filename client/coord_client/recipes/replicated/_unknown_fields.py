"""Keeps the fields of stored records that this release's classes do not have. No I/O.

A field is *unknown* if the stored JSON has it, but the decoded object does not write it again. Such fields stay with
their object, also if a function moves that object to another list, index or key.

A new object *inherits* the unknown fields of the object that it replaces, because a frozen object can be changed only
by a copy. In a list, an index does not show which element was replaced. There the first field identifies an element.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Set
from typing import Any, NamedTuple

Place = str | int
"""A field of a JSON object, or an index of a JSON array."""


class Origin(NamedTuple):
    """A decoded object, its own JSON at that time, its unknown `fields`, and the origins of the objects in it."""

    value: object
    known: Any
    fields: dict[str, Any]
    parts: dict[Place, Origin]


class UnknownFields:
    """The unknown fields of the records that one function has read."""

    def __init__(self) -> None:
        self._origins: dict[int, Origin] = {}
        """Origins by the `id` of their objects. An origin keeps its object alive, so the id is not used again."""
        self.names: set[str] = set()
        """Names of all unknown fields."""

    def collect(self, value: object, known: Any, stored: Any) -> Origin:
        """Record the unknown fields of an object that was decoded from `stored`, and whose own JSON is `known`."""
        origin = self._origins[id(value)] = Origin(value, known, {}, {})
        if isinstance(known, list) and isinstance(stored, list):
            stored = dict(enumerate(_in_order_of(known, stored) if isinstance(value, Set) else stored))
        elif not isinstance(known, dict) or not isinstance(stored, dict):
            return origin
        elif not isinstance(value, Mapping):  # a mapping has all its keys, even if it spells them differently
            origin.fields.update({name: plain for name, plain in stored.items() if name not in known})
            self.names.update(origin.fields)
        for place, part in _parts_of(value, known).items():
            origin.parts[place] = self.collect(part, known[place], stored.get(place))
        return origin

    def added_to(
        self, data: bytes, value: object, replaced: Origin | None, siblings: Set[int], fits: Callable[[bytes], bool]
    ) -> bytes:
        """Return `data`, which is the JSON of the record `value`, with its unknown fields.

        `replaced`: the origin of the record that had this key. `siblings`: the ids of all records of the draft.

        `fits` returns whether JSON is decoded to `value`. A class may read a field that it does not write, such as the
        old name of a renamed field. That field is dropped, because it would undo the function's change.
        """

        def with_fields(names: Set[str]) -> bytes:
            self._restore(value, plain := json.loads(data), replaced, siblings, names)
            # Another language may have written NaN or a lone surrogate, which our own records must not have.
            return json.dumps(plain, ensure_ascii=False, separators=(",", ":")).encode(errors="backslashreplace")

        if fits(complete := with_fields(self.names)):
            return complete
        return with_fields({name for name in self.names if fits(with_fields({name}))})

    def _restore(self, value: object, plain: Any, replaced: Origin | None, siblings: Set[int], names: Set[str]) -> None:
        """Add the unknown fields with these names to `plain`, which is the JSON of `value`."""
        origin = self._origins.get(id(value))
        if origin is None and replaced and type(replaced.value) is type(value) and id(replaced.value) not in siblings:
            origin = replaced
        parts, before = _parts_of(value, plain), {} if origin is None else origin.parts
        if isinstance(plain, list):
            before = _predecessors(plain, before.values())
        ids = {id(part) for part in parts.values()}
        for place, part in parts.items():
            self._restore(part, plain[place], before.get(place), ids, names)
        if origin is not None and isinstance(plain, dict):
            plain |= {name: field for name, field in origin.fields.items() if name in names and name not in plain}


def _parts_of(value: Any, plain: Any) -> dict[Place, object]:
    """Return the objects in `value` that have become an object or an array in `plain`, which is its JSON."""
    parts: dict[Place, object] = {}
    value = value.root if getattr(value, "__pydantic_root_model__", False) else value
    if isinstance(plain, list) and isinstance(value, Collection):
        parts.update(zip(range(len(plain)), value, strict=False))
    elif isinstance(plain, dict) and isinstance(value, Mapping):
        parts.update(zip(plain, value.values(), strict=False))
    elif isinstance(plain, dict):
        fields = getattr(type(value), "model_fields", {})  # pydantic writes the aliases of fields
        names: dict[str, str] = {field.serialization_alias: name for name, field in fields.items()}
        parts.update({place: getattr(value, names.get(place) or place, None) for place in plain})
    return {place: part for place, part in parts.items() if part is not None and isinstance(plain[place], dict | list)}


def _predecessors(plain: list[Any], old: Collection[Origin]) -> dict[Place, Origin]:
    """Return for each index of a list the old element with the same first field, if only one element has had it."""
    counts = Counter(_first_field(origin.known) for origin in old)
    unique = {first: origin for origin in old if counts[first := _first_field(origin.known)] == 1}
    return {index: origin for index, each in enumerate(plain) if (origin := unique.pop(_first_field(each), None))}


def _first_field(plain: Any) -> str:
    return repr(next(iter(plain.items()), None) if isinstance(plain, dict) else plain)


def _in_order_of(known: list[Any], stored: list[Any]) -> list[Any]:
    """Return the stored elements of a set in the order of `known`. That order differs between processes."""
    objects = [each for each in stored if isinstance(each, dict)]
    return [next((each for each in objects if _covers(each, element)), None) for element in known]


def _covers(stored: Any, known: Any) -> bool:
    """Return whether two JSON values agree in all fields that both have."""
    if isinstance(stored, dict) and isinstance(known, dict):
        return all(_covers(stored[name], known[name]) for name in stored.keys() & known.keys())
    return bool(stored == known)
