"""Converts values to JSON and back with cattrs. pydantic models use their own methods. No I/O."""

import json
import reprlib
from codecs import BOM_UTF8
from collections.abc import Callable, Collection
from typing import Any, Final

import cattrs

from coord_client._codec.base import Settings
from coord_client._codec.causes import MAX_NAMED_CAUSES, describe_error, describe_without_data
from coord_client._codec.converter import default_converter
from coord_client._codec.fields import list_default_flags
from coord_client._codec.ignored_keys import OPAQUE, find_ignored_keys
from coord_client._codec.near_misses import NearMiss, find_near_misses, find_resetting
from coord_client._codec.round_trip import UNWRITABLE, describe_loss
from coord_protocol.arguments import require_type
from coord_protocol.default_flags import add_default_flags, read_default_flags, strip_default_flags
from coord_protocol.errors import InvalidRecord

_ENCODER: Final = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))
_LENIENT_ENCODER: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), default=lambda _: OPAQUE)
_UNSUPPORTED: Final = "use bytes, a dataclass, an attrs class or a pydantic model, or pass a `converter` with hooks"
_UNREADABLE: Final = "run a release that knows its values, or correct, overwrite or delete the znode"
_UNDECLARED: Final = "run a release that knows the field, or declare the field in this release's class"


class JsonCodec[V]:
    """The `Codec` for the type `kind` of the recipe at `path`. Raises `TypeError` if `converter` lacks that type."""

    def __init__(self, path: str, kind: Any, converter: cattrs.Converter | None) -> None:
        require_type("converter", converter, cattrs.Converter, optional=True)
        self._kind = kind
        self._converter = converter = converter or default_converter()
        try:
            self._structure = converter.get_structure_hook(kind)
            self._unstructure = converter.get_unstructure_hook(kind)
        except Exception as error:  # such as a `NameError` for an annotation
            raise TypeError(
                f"{path}: cannot convert {kind!r} to JSON ({describe_error(error)}); {_UNSUPPORTED}"
            ) from error

    def decode(self, path: str, data: bytes) -> V:
        """Return a new object for the data of a znode. Raises `InvalidRecord`."""
        return self._decode(path, data, _parse)

    def _decode(self, path: str, data: bytes, parse: Callable[[bytes], Any]) -> V:
        if not data:
            raise InvalidRecord(path, "the znode has no data; write JSON to it, or delete it")
        try:
            return self._from_plain(parse(data))
        except Exception as error:  # the application's validators may raise anything
            raise InvalidRecord(path, f"it cannot be decoded ({describe_error(error)}); {_UNREADABLE}") from error

    def encode(self, path: str, value: V) -> bytes:
        """Return the JSON of a value. Raises `InvalidRecord` unless `decode` would return an equal value."""
        data = self.encode_unchecked(path, value)
        try:
            problem = describe_loss(value, self._from_plain(_parse(data)))
        except Exception as error:
            problem = f"it could not be read again ({describe_error(error)})"
            raise InvalidRecord(path, f"{problem}; store a value that its class accepts") from error
        if problem is not None:
            raise InvalidRecord(path, problem)
        return data

    def encode_unchecked(self, path: str, value: V) -> bytes:
        """Return the JSON of a value, without reading it again. Raises `InvalidRecord`."""
        try:
            return _ENCODER.encode(self._unstructure(value)).encode()
        except Exception as error:
            problem = f"{reprlib.repr(value)} cannot be encoded ({describe_error(error)})"
            raise InvalidRecord(path, f"{problem}; {UNWRITABLE}") from error

    def encode_item(self, path: str, value: V) -> bytes:
        """Like `encode`, and add the default flags."""
        return self.add_default_flags(value, self.encode(path, value))

    def decode_item(self, path: str, data: bytes) -> V:
        """Like `decode`, but also raise `InvalidRecord` if the value lacks a field that the flags say is needed."""
        value = self.decode(path, data)
        if lost := self.find_lost_fields(value, data):
            raise InvalidRecord(path, f"this release would ignore the value of {', '.join(lost[:3])}; {_UNDECLARED}")
        return value

    def decode_settings(self, path: str, data: bytes, current: object) -> Settings:
        """Decode the data of a configuration that has the value `current`, or `...`, and check it for near misses."""
        try:
            value = self._decode(path, data, json.loads)  # it also reads UTF-16, which some Windows tools write
        except InvalidRecord as error:
            cause = describe_without_data(error.__cause__, self._kind) if error.__cause__ else "no data"
            return Settings(..., error, f"has {cause}")

        known = self._encode_if_possible(value)
        misses = [] if known is None else find_near_misses(value, json.loads(data), json.loads(known), self._read)
        if not misses:
            return Settings(value)
        has_current = current is not ... and current is not None
        resetting = find_resetting(misses, current, self._converter.unstructure) if has_current else misses
        return Settings(... if resetting else value, *_describe_near_misses(path, resetting + misses))

    def add_default_flags(self, value: V, data: bytes, optional: Collection[str] = ()) -> bytes:
        """Return `data`, the JSON of `value`, with default flags. Readers may also ignore the `optional` keys."""
        if b"{" not in data or data.startswith(b'"'):  # there are no keys
            return data
        return add_default_flags(data, list_default_flags(value, _parse(data), optional))

    def find_lost_fields(self, value: V, data: bytes) -> list[str]:
        """Return the locations of the fields that are needed by the flags of `data`, and that `value` lacks."""
        flags = read_default_flags(data)
        if flags is None:
            return []
        known = self._encode_if_possible(value)
        if known is None or known == strip_default_flags(data):
            return []
        return find_ignored_keys(_parse(data), json.loads(known), flags, self._read)

    def _encode_if_possible(self, value: V) -> bytes | None:
        """Return the JSON of a decoded value, even if it could not be stored.

        A default may be infinite, and the converter of a process that only reads may lack the hooks for encoding.
        """
        try:
            return _LENIENT_ENCODER.encode(self._unstructure(value)).encode(errors="backslashreplace")
        except Exception:  # the application's hooks may raise anything
            return None

    def _read(self, plain: Any) -> object:
        """Decode parsed JSON, and return the result in a form that can be compared even without a method `__eq__`."""
        return self._unstructure(self._from_plain(json.loads(json.dumps(plain))))  # a hook may change its input

    def _from_plain(self, plain: Any) -> V:
        value: V = self._structure(plain, self._kind)
        return value


def _parse(data: bytes) -> Any:
    return json.loads(data.removeprefix(BOM_UTF8).decode())


def _describe_near_misses(path: str, misses: list[NearMiss]) -> tuple[InvalidRecord, str]:
    """Return the error for the first near misses, and the text for the log, which omits the keys of mappings."""
    distinct: dict[tuple[str, str], NearMiss] = {}
    for miss in misses:
        distinct.setdefault((miss.name, miss.meant), miss)
    named = list(distinct.values())[:MAX_NAMED_CAUSES]
    rest = [f"{len(distinct) - len(named)} more keys resemble absent fields"] if len(distinct) > len(named) else []

    problems = [f"it has the unknown key {miss.location}.{miss.name}, and lacks {miss.meant!r}" for miss in named]
    causes = [f"the unknown key {miss.name!r} instead of {miss.meant!r}" for miss in named]
    error = InvalidRecord(path, "; ".join([*problems, *rest, "correct the key, or give both keys"]))
    return error, "has " + "; ".join(causes + rest)
