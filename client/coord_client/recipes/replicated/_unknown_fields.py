"""Preserves the fields of a stored record that this release's class does not have. No I/O.

A field is *unknown* if the stored JSON has it, but encoding the decoded object does not write it back.

An unknown top-level field is always written back. An unknown field of a nested object is preserved only as long as the
top-level field that contains it is unchanged. After a change, the stored nested objects cannot be matched with the new
ones, because objects have no identity in JSON.

Fields are identified by *locations* such as `$.owner.name`.
"""

import json
from collections import Counter
from collections.abc import Callable, Iterator
from functools import cached_property
from typing import Any, NamedTuple

from coord_client._codec.fields import fields_of, find_objects
from coord_protocol.errors import InvalidRecord


class DecodedRecord(NamedTuple):
    """A stored record that a draft has decoded."""

    key: str
    value: object

    known: bytes
    """The data that `value` had when it was decoded, without unknown fields."""

    unknown: UnknownFields | None = None

    needed: tuple[str, ...] = ()
    """Locations of the unknown fields that, by the record's default flags, do not have their defaults."""

    nested_objects: tuple[object, ...] = ()
    """The objects inside the top-level fields that contain unknown fields."""

    def list_optional_names(self) -> set[str]:
        """Return the names of the unknown fields that are not `needed`."""
        names = set() if self.unknown is None else self.unknown.names
        return {name for name in names if not any(location.endswith(f".{name}") for location in self.needed)}


class UnknownFields:
    """The unknown fields of the record at `path`: those in the JSON `stored` that the re-encoded JSON `known` lacks."""

    def __init__(self, path: str, stored: bytes, known: bytes) -> None:
        self._path = path
        self._stored = _parse_fields(stored)
        self._known = _parse_fields(known)
        self.top_level = [name for name in self._stored if name not in self._known]
        """Locations of the unknown fields of the record itself."""
        self.nested: dict[str, str] = {}
        """For each top-level field that contains unknown fields, the location of one of them."""

        for name in self._known:
            stored_locations = Counter(_list_locations(self._stored.get(name), name))
            known_locations = Counter(_list_locations(self._known[name], name))
            unknown_locations = stored_locations - known_locations
            if unknown_locations:
                self.nested[name] = min(unknown_locations)

    def __bool__(self) -> bool:
        return bool(self.top_level or self.nested)

    @property
    def first_location(self) -> str:
        return min([*self.top_level, *self.nested.values()])

    @cached_property
    def names(self) -> set[str]:
        """Names of the unknown fields at all depths."""
        stored_names = Counter(_list_names(_join_fields(self._stored)))
        known_names = Counter(_list_names(_join_fields(self._known)))
        return set(stored_names - known_names)

    def find_nested_objects(self, value: object) -> tuple[object, ...]:
        """Return the objects of the decoded `value` that are inside the top-level fields in `nested`."""
        if not self.nested:
            return ()
        affected = {name: field if name in self.nested else None for name, field in self._known.items()}
        parts = [part for part, _ in find_objects(value, _join_fields(affected))]
        return tuple(part for part in parts if part is not value and fields_of(part))

    def has_same_top_level(self, other: UnknownFields | None) -> bool:
        """Return whether `other` has the same unknown top-level fields, with the same values."""
        if other is None or set(self.top_level) != set(other.top_level):
            return False
        return all(self._stored[name] == other._stored[name] for name in self.top_level)

    def merge_into(self, key: str, data: bytes, decodes_to_new_value: Callable[[bytes], bool]) -> bytes:
        """Return `data`, the new JSON for `key`, with the unknown fields added.

        Raises `InvalidRecord` if a field would be lost.
        """
        fields = _parse_fields(data)
        for name, location in self.nested.items():
            if name not in fields or fields[name] != self._known[name]:
                raise self.build_error(key, location)
            fields[name] = self._stored[name]

        def keeps_new_value(extra_fields: dict[str, Any]) -> bool:
            return decodes_to_new_value(_format_fields(fields | extra_fields))

        extra = {name: self._stored[name] for name in self.top_level if name not in fields}
        if not keeps_new_value(extra):
            # A class may read a field that it does not write, such as the old name of a renamed field. Drop such
            # fields, because they would undo the function's change.
            extra = {name: plain for name, plain in extra.items() if keeps_new_value({name: plain})}

        merged = _format_fields(fields | extra)
        if not decodes_to_new_value(merged):
            raise self.build_error(key, min([*self.nested.values(), *extra]))
        return merged

    def build_error(self, key: str, location: str) -> InvalidRecord:
        """Return the error for an update of `key` that would lose the unknown field at `location`."""
        return InvalidRecord(
            self._path,
            f"the update would drop the field {location}, which this release does not know; run a release that knows"
            f" the field, or call `draft.drop_unknown_fields({key!r})`",
        )


def _parse_fields(data: bytes) -> dict[str, Any]:
    """Return a record's top-level fields by location. A record that is not a JSON object is the single field `$`."""
    plain = json.loads(data)
    if not isinstance(plain, dict):
        return {"$": plain}
    return {f"$.{name}": field for name, field in plain.items()}


def _join_fields(fields: dict[str, Any]) -> Any:
    """Return the parsed JSON of the record with these fields."""
    return fields["$"] if "$" in fields else {name.removeprefix("$."): field for name, field in fields.items()}


def _format_fields(fields: dict[str, Any]) -> bytes:
    """Return the JSON of the record with these fields. This is the inverse of `_parse_fields`."""
    return format_json(_join_fields(fields))


def format_json(plain: Any) -> bytes:
    """Return the text of parsed JSON, which may have come from any client."""
    # A client in another language may have written NaN or a lone surrogate, although our own encoder refuses both.
    return json.dumps(plain, ensure_ascii=False, separators=(",", ":")).encode(errors="backslashreplace")


def _list_names(plain: Any) -> Iterator[str]:
    """Yield the name of each field in a JSON value."""
    if isinstance(plain, dict):
        yield from plain
        plain = list(plain.values())
    if isinstance(plain, list):
        for element in plain:
            yield from _list_names(element)


def _list_locations(plain: Any, location: str) -> Iterator[str]:
    """Yield the location of each field in a JSON value.

    Locations omit list indexes, because each process may write the elements of a set in a different order.
    """
    if isinstance(plain, list):
        for element in plain:
            yield from _list_locations(element, f"{location}[]")
    elif isinstance(plain, dict):
        for name, field in plain.items():
            yield f"{location}.{name}"
            yield from _list_locations(field, f"{location}.{name}")
