"""The `Codec` for `bytes`. No I/O."""

from collections.abc import Collection

from coord_client._codec.base import Settings
from coord_protocol.default_flags import strip_default_flags


class BytesCodec:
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
        own_flags = data[len(strip_default_flags(data)) :]  # as in a copy of `Item.data`
        return data + own_flags  # repeated, because `decode_item` removes them once

    def decode_item(self, path: str, data: bytes) -> bytes:
        return strip_default_flags(data)

    def decode_settings(self, path: str, data: bytes, current: object) -> Settings:
        return Settings(data)

    def add_default_flags(self, value: bytes, data: bytes, optional: Collection[str] = ()) -> bytes:
        return data

    def find_lost_fields(self, value: bytes, data: bytes) -> list[str]:
        return []
