"""Converts values to JSON and back with cattrs. Models of pydantic use their own methods. No I/O."""

from __future__ import annotations

import json
import reprlib
from collections import Counter, abc, deque
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import fields, is_dataclass
from datetime import datetime, time, timedelta
from decimal import Decimal
from functools import cache
from inspect import isabstract
from math import isfinite
from types import GenericAlias
from typing import Any, Final, Generic, TypeVar, cast, get_args, get_origin
from uuid import UUID

import cattrs
from cattrs.cols import list_structure_factory, mapping_structure_factory
from cattrs.preconf.json import make_converter

from coord_protocol.arguments import require_type
from coord_protocol.errors import InvalidRecord

V = TypeVar("V")

_Hook = Callable[[Any, Any], Any]

_ENCODER: Final = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))
_SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes})
_MAPPINGS: Final = (dict, Mapping, abc.MutableMapping)
_ARRAYS: Final = (list, tuple, set, frozenset, deque, abc.Sequence, abc.MutableSequence, abc.Set, abc.MutableSet)
_UNSUPPORTED: Final = "use bytes, a dataclass, an attrs class or a pydantic model, or pass a `converter` with hooks"
_UNREADABLE: Final = "run a release that knows its values, or correct, overwrite or delete the znode"
_UNWRITABLE: Final = "give each field a value of its annotated type"


class JsonCodec(Generic[V]):
    """The `Codec` for the type `kind` of the recipe at `path`. Raises `TypeError` if `converter` lacks that type."""

    def __init__(self, path: str, kind: Any, converter: cattrs.Converter | None) -> None:
        require_type("converter", converter, cattrs.Converter, optional=True)
        self._kind = kind
        converter = converter or _default_converter()
        try:
            self._structure = converter.get_structure_hook(kind)
            self._unstructure = converter.get_unstructure_hook(kind)
        except Exception as error:  # such as a `NameError` for an annotation
            raise TypeError(f"{path}: cannot convert {kind!r} to JSON ({_reason(error)}); {_UNSUPPORTED}") from error

    def decode(self, path: str, data: bytes) -> V:
        """Return a new object for the data of a znode. Raises `InvalidRecord`."""
        if not data:
            raise InvalidRecord(path, "the znode has no data; write JSON to it, or delete it")
        try:
            return self._from_json(data)
        except Exception as error:  # the application's validators may raise anything
            raise InvalidRecord(path, f"it cannot be decoded ({_reason(error)}); {_UNREADABLE}") from error

    def encode(self, path: str, value: V) -> bytes:
        """Return the JSON of a value. Raises `InvalidRecord` unless `decode` would return an equal value."""
        data = self.encode_unchecked(path, value)
        try:
            problem = _loss(value, self._from_json(data))
        except Exception as error:
            problem = f"it could not be read again ({_reason(error)})"
            raise InvalidRecord(path, f"{problem}; store a value that its class accepts") from error
        if problem:
            raise InvalidRecord(path, problem)
        return data

    def encode_unchecked(self, path: str, value: V) -> bytes:
        """Return the JSON of a value, without reading it again. Raises `InvalidRecord`."""
        try:
            return _ENCODER.encode(self._unstructure(value)).encode()
        except Exception as error:
            problem = f"{reprlib.repr(value)} cannot be encoded ({_reason(error)})"
            raise InvalidRecord(path, f"{problem}; {_UNWRITABLE}") from error

    def _from_json(self, data: bytes) -> V:
        value: V = self._structure(json.loads(data.decode()), self._kind)
        return value


@cache
def _default_converter() -> cattrs.Converter:
    converter = make_converter()
    for kind in int, float, str:
        converter.register_structure_hook(kind, _convert_without_loss)
    for textual in Decimal, UUID:
        converter.register_unstructure_hook(textual, str)
        converter.register_structure_hook(textual, _from_string)
    converter.register_unstructure_hook(timedelta, timedelta.total_seconds)
    converter.register_structure_hook(timedelta, lambda plain, _: timedelta(seconds=plain))
    # cattrs itself would read any iterable as a collection, and a list or a string as an object with all its defaults.
    converter.register_structure_hook_factory(
        _has_fields, lambda kind: _only_from(dict, converter.gen_structure_attrs_fromdict(kind))
    )
    converter.register_structure_hook_factory(
        lambda kind: _origin_of(kind) in _MAPPINGS,
        lambda kind: _only_from(dict, mapping_structure_factory(kind, converter)),
    )
    converter.register_structure_hook_factory(
        lambda kind: _origin_of(kind) in _ARRAYS, lambda kind: _only_from(list, _array_hook(kind, converter))
    )
    # pydantic is not imported, because the client does not depend on it.
    converter.register_unstructure_hook_func(
        _is_model, lambda model: model.model_dump(mode="json", by_alias=True, round_trip=True, warnings=False)
    )
    converter.register_structure_hook_func(_is_model, lambda plain, kind: kind.model_validate_json(json.dumps(plain)))
    return converter


def _has_fields(kind: Any) -> bool:
    return is_dataclass(kind) or hasattr(kind, "__attrs_attrs__")


def _origin_of(kind: Any) -> Any:
    return get_origin(kind) or kind


def _only_from(shape: type, structure: _Hook) -> _Hook:
    """Return a hook that calls `structure` only for a JSON value of the class `shape`, which is `dict` or `list`."""

    def checked(plain: Any, kind: Any) -> Any:
        if not isinstance(plain, shape):
            raise ValueError(f"{reprlib.repr(plain)} is not a JSON {'object' if shape is dict else 'array'}")
        return structure(plain, kind)

    return checked


def _array_hook(kind: Any, converter: cattrs.Converter) -> _Hook:
    """Return the hook that converts a list to `kind`, which is one of `_ARRAYS`."""
    origin, parts = _origin_of(kind), get_args(kind)
    if origin is tuple and parts and ... not in parts:

        def structure_tuple(plain: list[Any], _: Any) -> tuple[Any, ...]:
            if len(plain) != len(parts):
                raise ValueError(f"{reprlib.repr(plain)} does not have {len(parts)} elements")
            return tuple(map(converter.structure, plain, parts))

        return structure_tuple
    as_list = GenericAlias(list, parts[:1] or (Any,))
    structure = list_structure_factory(cast("type", as_list), converter)
    concrete = type(cattrs.structure([], origin[Any])) if isabstract(origin) else origin  # as cattrs would choose it
    return lambda plain, _: concrete(structure(plain, as_list))


def _is_model(kind: Any) -> bool:
    return hasattr(kind, "model_validate_json")


def _from_string(plain: Any, kind: type) -> Any:
    try:
        return kind(str(plain))
    except (ValueError, ArithmeticError):
        raise ValueError(f"{reprlib.repr(plain)} is not a valid {kind.__name__}") from None


def _convert_without_loss(plain: Any, kind: type) -> Any:
    """Convert to an int, a float, a string or a subclass such as bool. cattrs itself would read 5.7 as the int 5."""
    value = kind(plain)
    is_same = plain in (value, str(value))  # the keys of a JSON object are always strings
    if not is_same or (isinstance(value, float) and not isfinite(value)):
        raise ValueError(f"{reprlib.repr(plain)} is not a valid {kind.__name__}")
    return value


def _loss(value: object, copy: object) -> str:
    """Describe what the decoded `copy` of a value has lost, with the remedy. Return "" if it has lost nothing."""
    # Times are equal if they are the same instant. But a day after 9:00 in Berlin is not always 24 hours later.
    times = Counter(_times_in(value))
    if any(zone for zone, _ in times):
        copied = Counter(_times_in(copy))
        # A time that the copy merely lacks was in a cache of its object.
        if copied - times and (lost := [zone for zone, _ in times - copied if zone]):
            remedy = "store the time in UTC, and the name of its zone in another field"
            return f"a time in the zone {min(lost)} would be read again with a fixed offset; {remedy}"
    if value == copy:
        return ""
    if type(value).__eq__ is object.__eq__:
        return f"{_difference(value, copy)}; give its class a method `__eq__`"
    return f"{_difference(value, copy)}; {_UNWRITABLE}, and use no secret or private fields"


def _times_in(value: object) -> Iterator[tuple[str, datetime | time]]:
    """Yield the zone and the local time of each time in a value. The zone is "" unless its offset changes."""
    seen, parts = set(), [value]
    for part in parts:
        if isinstance(part, datetime | time):
            is_named = part.tzinfo is not None and part.tzinfo.utcoffset(None) is None
            yield str(part.tzinfo) if is_named else "", part.replace(tzinfo=None)
        elif type(part) not in _SCALARS and id(part) not in seen:
            seen.add(id(part))
            parts += part if isinstance(part, Collection) and not isinstance(part, str) else ()
            if named := _fields_of(part):
                parts += named.values()
            elif type(part).__eq__ is not object.__eq__:  # an object without `__eq__` may lead to the whole program
                parts.append(object.__getstate__(part))  # its `__dict__` and `__slots__`


def _difference(old: Any, new: Any, place: str = "$") -> str:
    """Describe the first difference between two values that are not equal."""
    olds, news = _fields_of(old), _fields_of(new)
    if type(old) is type(new) and olds.keys() == news.keys():
        for name in olds:
            if olds[name] != news[name]:
                return _difference(olds[name], news[name], f"{place}.{name}")
    return f"{old!r:.200} would be read again as {new!r:.200} @ {place}"


def _fields_of(value: Any) -> Mapping[Any, Any]:
    """Return the parts of a value that have a key, an index or a name."""
    if isinstance(value, Mapping):
        return value
    if isinstance(value, list | tuple):
        return dict(enumerate(value))
    if _is_model(value):
        return {**vars(value), **(value.model_extra or {})}
    named = fields(value) if is_dataclass(value) else getattr(value, "__attrs_attrs__", ())
    return {each.name: getattr(value, each.name, None) for each in named}


def _reason(error: BaseException) -> str:
    """Describe an error of a conversion, with the fields that have caused it."""
    if isinstance(error, cattrs.BaseValidationError):
        return "; ".join(cattrs.transform_error(error, format_exception=lambda each, _: _reason(each))[:3])
    return f"{type(error).__name__}: {' '.join(str(error).split()):.300}"
