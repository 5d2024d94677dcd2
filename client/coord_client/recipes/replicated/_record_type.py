"""The path and the type of a mapping's records. No I/O."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Generic, TypeVar

from coord_client.recipes._codec import Codec
from coord_client.recipes.replicated._keys import escape
from coord_protocol.errors import InvalidRecord
from coord_protocol.paths import join

V = TypeVar("V")


@dataclass(frozen=True, slots=True)
class RecordType(Generic[V]):
    """Encodes and decodes the records below `path`. Error messages name the record's znode."""

    path: str
    codec: Codec[V]

    def path_of(self, key: str) -> str:
        return join(self.path, escape(key))

    def encode(self, key: str, value: V) -> bytes:
        return self.codec.encode(self.path_of(key), value)

    def decode(self, key: str, data: bytes) -> V:
        return self.codec.decode(self.path_of(key), data)

    def decodes_to(self, value: V, data: bytes) -> bool:
        """Return whether decoding `data` gives `value`."""
        try:
            return bool(self.codec.decode(self.path, data) == value)
        except InvalidRecord:
            return False
