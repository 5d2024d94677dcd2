"""Converts the values of records, configurations and items to the data of znodes, and back. No I/O.

Each recipe takes the type of its values as the argument `kind`. `bytes` are stored unchanged. All other types are
stored as JSON: see `coord_client.recipes._json_codec`.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypeVar

from coord_protocol.marks import strip_mark

if TYPE_CHECKING:
    from cattrs import Converter

V = TypeVar("V")


class Settings(NamedTuple):
    """The result of decoding the data of a configuration. Data with a near miss may give a value and an error."""

    value: Any
    """`...` if the data must not be used."""
    error: Exception | None = None
    cause: str = ""
    """The error as a clause for the log, such as "has no data". It quotes no value of the data."""


class Codec(Protocol[V]):
    """Encodes and decodes the values of one type. `path` is the znode to name in error messages."""

    def encode(self, path: str, value: V) -> bytes:
        """Return the data of a value. Raises `InvalidRecord` or `TypeError` unless `decode` would return that value."""

    def encode_unchecked(self, path: str, value: V) -> bytes:
        """Return the data of a value that `decode` has returned. This is faster than `encode`."""

    def decode(self, path: str, data: bytes) -> V:
        """Return a new object for the data of a znode. Raises `InvalidRecord`."""

    def encode_item(self, path: str, value: V) -> bytes:
        """Like `encode`, for an item of a queue. The data gets a mark: see `coord_protocol.marks`."""

    def decode_item(self, path: str, data: bytes) -> V:
        """Like `decode`, but also raise `InvalidRecord` if the value would lack a needed field."""

    def decode_settings(self, path: str, data: bytes, current: object) -> Settings:
        """Decode the data of a configuration that has the value `current`, or `...`, and check it for near misses."""

    def mark(self, value: V, data: bytes, optional: Collection[str] = ()) -> bytes:
        """Return `data`, which encodes `value`, with a mark. `optional` names further keys that readers may ignore."""

    def find_lost_fields(self, value: V, data: bytes) -> list[str]:
        """Return the locations of the needed fields of `data` that its decoded `value` lacks."""


def build_codec(path: str, kind: object, converter: Converter | None) -> Codec[Any]:
    """Return the codec for the arguments of the recipe at `path`. Raises `TypeError` for an unsupported type."""
    if kind is bytes and converter is None:
        return _BytesCodec()
    from coord_client.recipes._json_codec import JsonCodec  # noqa: PLC0415  (cattrs loads slowly)

    return JsonCodec(path, kind, converter)


class _BytesCodec:
    """Stores bytes unchanged."""

    def encode(self, path: str, value: bytes) -> bytes:
        if not isinstance(value, bytes | bytearray | memoryview):  # `bytes(5)` would return five zeros
            name = type(value).__name__
            raise TypeError(f"{path}: the value must be bytes, not {name}; or open the recipe with {name} as its type")
        return bytes(value)

    def encode_unchecked(self, path: str, value: bytes) -> bytes:
        return value

    def decode(self, path: str, data: bytes) -> bytes:
        return data

    def encode_item(self, path: str, value: bytes) -> bytes:
        data = self.encode(path, value)
        own_mark = data[len(strip_mark(data)) :]  # as in a copy of `Item.data`
        return data + own_mark  # repeated, because `decode_item` removes one mark

    def decode_item(self, path: str, data: bytes) -> bytes:
        return strip_mark(data)

    def decode_settings(self, path: str, data: bytes, current: object) -> Settings:
        return Settings(data)

    def mark(self, value: bytes, data: bytes, optional: Collection[str] = ()) -> bytes:
        return data

    def find_lost_fields(self, value: bytes, data: bytes) -> list[str]:
        return []
