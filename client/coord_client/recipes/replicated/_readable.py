"""Converts a stored state or command to plain JSON, without the application's classes.

`coord replicated show --help` describes the result.
"""

import math
from base64 import b64encode
from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from io import BytesIO
from typing import Any, Final

from coord_client.recipes.replicated._decoder import Builder, Decoder, fill_sequence, from_line
from coord_client.recipes.replicated._encoder import Header, Shape
from coord_client.recipes.replicated._values import ATOMS, MAPPINGS, SCALARS, SEQUENCES

MAX_DEPTH: Final = 100
"""Deepest nesting of a result. Readers of JSON are recursive; jq 1.6 stops at 256 levels."""

MAX_GROWTH: Final = 100
"""Largest size of a result, as a multiple of the stored size. Defaults that contain defaults can grow exponentially."""

VALUE_BYTES: Final = 8
"""Bytes that each value of a result counts as in addition to its text."""

_Place = tuple[str | int, ...]


def readable(data: bytes) -> Any:
    """Return the value in a document of `_encoder`. Return any other data as `text_or_base64` does."""
    try:
        lines = map(from_line, BytesIO(data))
        header = next(lines)
        converter = _Converter(header, MAX_GROWTH * len(data))
        return converter.convert(converter.decode(header.get("shapes", []), *lines), ())
    except Exception:  # invalid tokens may cause any exception
        return text_or_base64(data)


def text_or_base64(data: bytes) -> dict[str, str]:
    r"""Return bytes without a loss.

    >>> text_or_base64(b"5"), text_or_base64(b"\xff")
    ({'$text': '5'}, {'$base64': '/w=='})
    """
    with suppress(UnicodeDecodeError):
        return {"$text": data.decode()}
    return {"$base64": b64encode(data).decode()}


@dataclass(slots=True)
class _Object:
    """A dataclass or an enum; a mapping if `shape` is None."""

    shape: Shape | None = None
    items: list[Any] = field(default_factory=list)

    def extend(self, items: list[Any]) -> None:
        self.items += items


_CONTAINERS: Final[dict[Any, Builder]] = {
    kind.__name__: Builder(_Object if kind in MAPPINGS else list, fill_sequence, is_mutable=kind is not tuple)
    for kind in MAPPINGS | SEQUENCES
}


class _Converter:
    """Converts the values of one document. Raises `ValueError` if the result is too deep, or above `room` bytes."""

    def __init__(self, header: Header, room: int) -> None:
        self._defaults = header.get("defaults", {})
        self._enums = set(header.get("enums", ()))
        self._immutable = self._enums.union(header.get("frozen", ()))
        self._room = room
        self._seen: dict[int, tuple[_Place, Any]] = {}
        """First place of each object, by its id. The object is kept, so that Python does not reuse the id."""

    def decode(self, shapes: list[Shape], *lines: list[Any]) -> Any:
        self._spend(len(shapes) + sum(map(len, lines)))
        builders = {
            number: Builder(partial(_Object, shape), fill_sequence, is_mutable=shape[0] not in self._immutable)
            for number, shape in enumerate(shapes)
        }
        decoder = Decoder(_CONTAINERS | builders)
        for tokens in lines:
            decoder.feed(tokens)
        return decoder.finish()

    def convert(self, value: Any, place: _Place) -> Any:
        self._spend(VALUE_BYTES + len(place))
        if len(place) > MAX_DEPTH:
            raise ValueError("the value is too deep")
        kind = type(value)
        if kind in SCALARS or kind in ATOMS:
            text = self._text(repr(value) if kind is bytes else str(value))
            if kind in SCALARS and (kind is not float or math.isfinite(value)):
                return value
            return text_or_base64(value) if kind is bytes else {f"${kind.__name__}": text}
        if id(value) in self._seen:
            return {"$same_as": self.convert(list(self._seen[id(value)][0]), ())}
        self._seen[id(value)] = place, value
        if kind in (list, deque):
            return [self.convert(item, (*place, index)) for index, item in enumerate(value)]
        if value.shape is None:
            return self._convert_mapping(value.items[::2], value.items[1::2], place)
        name, *names = value.shape
        if name in self._enums:
            return self._text(f"{name}.{'|'.join(names)}")
        fields = dict(zip(names, value.items, strict=True))
        fields |= {key: self.decode(*each) for key, each in self._defaults.get(name, {}).items() if key not in fields}
        return self._convert_fields({"$class": name} | dict(sorted(fields.items())), place)

    def _convert_mapping(self, keys: list[Any], values: list[Any], place: _Place) -> Any:
        pairs = zip(keys, values, strict=True)
        has_plain_keys = all(type(key) is str and not key.startswith("$") for key in keys)
        return self._convert_fields(dict(pairs) if has_plain_keys else {"$pairs": list(map(list, pairs))}, place)

    def _convert_fields(self, fields: dict[str, Any], place: _Place) -> dict[str, Any]:
        return {self._text(key): self.convert(value, (*place, key)) for key, value in fields.items()}

    def _text(self, text: str) -> str:
        self._spend(len(text))
        return text

    def _spend(self, size: int) -> None:
        self._room -= size
        if self._room < 0:
            raise ValueError("the value is too large")
