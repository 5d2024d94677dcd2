"""Codecs convert the values of a recipe to the bytes in its znodes, and back."""

import json
from collections.abc import Callable
from typing import Any, Final, Generic, NamedTuple, TypeVar

V = TypeVar("V")


class Codec(NamedTuple, Generic[V]):
    """Converts values to bytes and back. Both functions may raise any exception for invalid input."""

    encode: Callable[[V], bytes]
    decode: Callable[[bytes], V]


def _encode_json(value: Any) -> bytes:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()


BYTES: Final[Codec[bytes]] = Codec(bytes, bytes)
STR: Final[Codec[str]] = Codec(str.encode, bytes.decode)
JSON: Final[Codec[Any]] = Codec(_encode_json, json.loads)
