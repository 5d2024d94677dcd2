"""The interface through which the recipes convert their values. No I/O."""

from collections.abc import Collection
from typing import Any, NamedTuple, Protocol


class Settings(NamedTuple):
    """The result of decoding the data of a configuration. Data with a near miss may give a value and an error."""

    value: Any
    """`...` if the data must not be used."""
    error: Exception | None = None
    cause: str = ""
    """The error as a clause for the log, such as "has no data". It quotes no value of the data."""


class Codec[V](Protocol):
    """Encodes and decodes the values of one type. `path` is the znode to name in error messages."""

    def encode(self, path: str, value: V) -> bytes:
        """Return the data of a value. Raises `InvalidRecord` or `TypeError` unless `decode` would return that value."""

    def encode_unchecked(self, path: str, value: V) -> bytes:
        """Return the data of a value that `decode` has returned. This is faster than `encode`."""

    def decode(self, path: str, data: bytes) -> V:
        """Return a new object for the data of a znode. Raises `InvalidRecord`."""

    def encode_item(self, path: str, value: V) -> bytes:
        """Like `encode`, for an item of a queue. The data gets the flags of `coord_protocol.default_flags`."""

    def decode_item(self, path: str, data: bytes) -> V:
        """Like `decode`, but also raise `InvalidRecord` if the value would lack a needed field."""

    def decode_settings(self, path: str, data: bytes, current: object) -> Settings:
        """Decode the data of a configuration that has the value `current`, or `...`, and check it for near misses."""

    def add_default_flags(self, value: V, data: bytes, optional: Collection[str] = ()) -> bytes:
        """Return `data`, which encodes `value`, with default flags. Readers may also ignore the `optional` keys."""

    def find_lost_fields(self, value: V, data: bytes) -> list[str]:
        """Return the locations of the needed fields of `data` that its decoded `value` lacks."""
