"""Converts the values of records, configurations and items to the data of znodes, and back. No I/O.

Each recipe takes the type of its values as the argument `kind`. `bytes` are stored unchanged. All other types are
stored as JSON: see `coord_client.recipes._json_codec`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol, TypeVar

if TYPE_CHECKING:
    from cattrs import Converter

V = TypeVar("V")


class Codec(Protocol[V]):
    """Encodes and decodes the values of one type. `path` is the znode to name in error messages."""

    def encode(self, path: str, value: V) -> bytes:
        """Return the data of a value. Raises `InvalidRecord` or `TypeError` unless `decode` would return that value."""

    def encode_unchecked(self, path: str, value: V) -> bytes:
        """Return the data of a value that `decode` has returned. This is faster than `encode`."""

    def decode(self, path: str, data: bytes) -> V:
        """Return a new object for the data of a znode. Raises `InvalidRecord`."""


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
