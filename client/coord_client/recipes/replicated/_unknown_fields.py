"""Keeps the fields of a stored record that this release's class does not have. No I/O.

A field is *unknown* if the stored JSON has it, but the decoded object does not write it again.

An unknown field of the record itself is written again. An unknown field of a nested object is kept only while the
record's field around that object is unchanged. After a change, the stored nested objects cannot be matched with the
new ones, because they have no identity in JSON.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

from coord_protocol.errors import InvalidRecord


class UnknownFields:
    """The unknown fields of the record at `path`. `known` is the JSON that its decoded object writes."""

    def __init__(self, path: str, stored: bytes, known: bytes) -> None:
        self._path = path
        self._stored: dict[str, Any] = _fields_of(json.loads(stored))
        self._known: dict[str, Any] = _fields_of(json.loads(known))
        self.own = [name for name in self._stored if name not in self._known]
        """Names of the unknown fields of the record itself."""
        self.nested: dict[str, str] = {}
        """The place of one nested unknown field, for each of the record's fields that contains such fields."""
        for name in self._known:
            if places := Counter(_places(self._stored.get(name), name)) - Counter(_places(self._known[name], name)):
                self.nested[name] = min(places)

    def __bool__(self) -> bool:
        return bool(self.own or self.nested)

    def added_to(self, key: str, data: bytes, fits: Callable[[bytes], bool]) -> bytes:
        """Return the new JSON for `key` with the unknown fields. Raises `InvalidRecord` if one would be lost.

        `fits` returns whether JSON is decoded to the new value. A class may read a field that it does not write, such
        as the old name of a renamed field. That field is dropped, because it would undo the function's change.
        """
        fields = _fields_of(json.loads(data))
        for name, place in self.nested.items():
            if name not in fields or fields[name] != self._known[name]:
                raise self.refusal(key, place)
            fields[name] = self._stored[name]
        own = {name: self._stored[name] for name in self.own if name not in fields}
        if not fits(_json_of(fields | own)):
            own = {name: plain for name, plain in own.items() if fits(_json_of(fields | {name: plain}))}
        if not fits(complete := _json_of(fields | own)):
            raise self.refusal(key, min([*self.nested.values(), *own]))
        return complete

    def refusal(self, key: str, place: str) -> InvalidRecord:
        """Return the error for an update of `key` that would lose the unknown field at `place`."""
        return InvalidRecord(
            self._path,
            f"the update would drop the field {place}, which this release does not know; run a release that knows the"
            f" field, or call `draft.drop_unknown_fields({key!r})`",
        )


def _fields_of(plain: Any) -> dict[str, Any]:
    """Return the fields of a record by their places. A record that is no JSON object is its own only field."""
    return {f"$.{name}": field for name, field in plain.items()} if isinstance(plain, dict) else {"$": plain}


def _json_of(fields: dict[str, Any]) -> bytes:
    """Return the record that has these results of `_fields_of`."""
    plain = fields["$"] if "$" in fields else {place.removeprefix("$."): field for place, field in fields.items()}
    # Another language may have written NaN or a lone surrogate, which our own records must not have.
    return json.dumps(plain, ensure_ascii=False, separators=(",", ":")).encode(errors="backslashreplace")


def _places(plain: Any, place: str) -> Iterator[str]:
    """Yield the place of each field in a JSON value. It has no indexes, because each process orders a set anew."""
    if isinstance(plain, list):
        for element in plain:
            yield from _places(element, f"{place}[]")
    elif isinstance(plain, dict):
        for name, field in plain.items():
            yield f"{place}.{name}"
            yield from _places(field, f"{place}.{name}")
