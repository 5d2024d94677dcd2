"""The path and the type of a mapping's records. No I/O."""

from collections.abc import Collection
from dataclasses import dataclass
from typing import get_origin

from coord_client._codec.base import Codec
from coord_client._codec.fields import fields_of
from coord_client.recipes.replicated._keys import escape
from coord_protocol.errors import InvalidRecord
from coord_protocol.paths import join


@dataclass(frozen=True, slots=True)
class RecordType[V]:
    """Encodes and decodes the records below `path`. Error messages name the record's znode."""

    path: str
    kind: object
    codec: Codec[V]

    def path_of(self, key: str) -> str:
        return join(self.path, escape(key))

    def encode(self, key: str, value: V) -> bytes:
        return self.codec.encode(self.path_of(key), value)

    def decode(self, key: str, data: bytes) -> V:
        return self.codec.decode(self.path_of(key), data)

    def add_default_flags(self, value: V, data: bytes, optional: Collection[str] = ()) -> bytes:
        """Add default flags to a record that an update could give another class, such as a member of a union.

        Any other record needs no flags, because each update writes its unknown fields back.
        """
        has_fixed_class = type(value) is (get_origin(self.kind) or self.kind)
        if has_fixed_class or not fields_of(value):
            return data
        return self.codec.add_default_flags(value, data, optional)

    def decodes_to(self, value: V, data: bytes) -> bool:
        """Return whether decoding `data` gives `value`."""
        try:
            return bool(self.codec.decode(self.path, data) == value)
        except InvalidRecord:
            return False
