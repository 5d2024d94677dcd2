"""Chooses the `Codec` for the type of a recipe's values. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from coord_client._codec.base import Codec
from coord_client._codec.bytes_codec import BytesCodec

if TYPE_CHECKING:
    from cattrs import Converter


def build_codec(path: str, kind: object, converter: Converter | None) -> Codec[Any]:
    """Return the codec for the arguments of the recipe at `path`. Raises `TypeError` for an unsupported type."""
    if kind is bytes and converter is None:
        return BytesCodec()
    from coord_client._codec.json_codec import JsonCodec  # noqa: PLC0415  (cattrs loads slowly)

    return JsonCodec(path, kind, converter)
