"""Converts values to JSON and back with cattrs. pydantic models use their own methods. No I/O."""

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
            raise TypeError(
                f"{path}: cannot convert {kind!r} to JSON ({_describe_error(error)}); {_UNSUPPORTED}"
            ) from error

    def decode(self, path: str, data: bytes) -> V:
        """Return a new object for the data of a znode. Raises `InvalidRecord`."""
        if not data:
            raise InvalidRecord(path, "the znode has no data; write JSON to it, or delete it")
        try:
            return self._from_json(data)
        except Exception as error:  # the application's validators may raise anything
            raise InvalidRecord(path, f"it cannot be decoded ({_describe_error(error)}); {_UNREADABLE}") from error

    def encode(self, path: str, value: V) -> bytes:
        """Return the JSON of a value. Raises `InvalidRecord` unless `decode` would return an equal value."""
        data = self.encode_unchecked(path, value)
        try:
            problem = _describe_loss(value, self._from_json(data))
        except Exception as error:
            problem = f"it could not be read again ({_describe_error(error)})"
            raise InvalidRecord(path, f"{problem}; store a value that its class accepts") from error
        if problem is not None:
            raise InvalidRecord(path, problem)
        return data

    def encode_unchecked(self, path: str, value: V) -> bytes:
        """Return the JSON of a value, without reading it again. Raises `InvalidRecord`."""
        try:
            return _ENCODER.encode(self._unstructure(value)).encode()
        except Exception as error:
            problem = f"{reprlib.repr(value)} cannot be encoded ({_describe_error(error)})"
            raise InvalidRecord(path, f"{problem}; {_UNWRITABLE}") from error

    def _from_json(self, data: bytes) -> V:
        value: V = self._structure(json.loads(data.decode()), self._kind)
        return value


@cache
def _default_converter() -> cattrs.Converter:
    converter = make_converter()
    _register_scalars(converter)
    _register_containers(converter)
    _register_pydantic_models(converter)
    return converter


def _register_scalars(converter: cattrs.Converter) -> None:
    for primitive in (int, float, str):
        converter.register_structure_hook(primitive, _convert_without_loss)
    for textual in (Decimal, UUID):
        converter.register_unstructure_hook(textual, str)
        converter.register_structure_hook(textual, _from_string)
    converter.register_unstructure_hook(timedelta, timedelta.total_seconds)
    converter.register_structure_hook(timedelta, lambda plain, _: timedelta(seconds=plain))


def _register_containers(converter: cattrs.Converter) -> None:
    """Make the hooks for objects, mappings and arrays check the shape of the JSON value.

    By default, cattrs reads any iterable as a collection, and reads a list or a string as an object whose fields all
    have their defaults.
    """

    def build_object_hook(kind: Any) -> _Hook:
        return _require_shape(dict, converter.gen_structure_attrs_fromdict(kind))

    def build_mapping_hook(kind: Any) -> _Hook:
        return _require_shape(dict, mapping_structure_factory(kind, converter))

    def build_array_hook(kind: Any) -> _Hook:
        return _require_shape(list, _build_list_conversion(kind, converter))

    converter.register_structure_hook_factory(_has_fields, build_object_hook)
    converter.register_structure_hook_factory(lambda kind: _origin_of(kind) in _MAPPINGS, build_mapping_hook)
    converter.register_structure_hook_factory(lambda kind: _origin_of(kind) in _ARRAYS, build_array_hook)


def _register_pydantic_models(converter: cattrs.Converter) -> None:
    """Convert models with their own methods. pydantic is not imported, because the client does not depend on it."""

    def dump_model(model: Any) -> Any:
        return model.model_dump(mode="json", by_alias=True, round_trip=True, warnings=False)

    def load_model(plain: Any, kind: Any) -> Any:
        return kind.model_validate_json(json.dumps(plain))

    converter.register_unstructure_hook_func(_is_model, dump_model)
    converter.register_structure_hook_func(_is_model, load_model)


def _has_fields(kind: Any) -> bool:
    return is_dataclass(kind) or hasattr(kind, "__attrs_attrs__")


def _origin_of(kind: Any) -> Any:
    return get_origin(kind) or kind


def _require_shape(shape: type, structure: _Hook) -> _Hook:
    """Wrap the hook `structure`, so that it accepts only JSON values of the class `shape`: `dict` or `list`."""
    shape_name = "object" if shape is dict else "array"

    def check_and_structure(plain: Any, kind: Any) -> Any:
        if not isinstance(plain, shape):
            raise ValueError(f"{reprlib.repr(plain)} is not a JSON {shape_name}")
        return structure(plain, kind)

    return check_and_structure


def _build_list_conversion(kind: Any, converter: cattrs.Converter) -> _Hook:
    """Return the hook that converts a list to `kind`, which is one of `_ARRAYS`."""
    origin = _origin_of(kind)
    element_types = get_args(kind)

    def structure_fixed_tuple(plain: list[Any], _: Any) -> tuple[Any, ...]:
        if len(plain) != len(element_types):
            raise ValueError(f"{reprlib.repr(plain)} does not have {len(element_types)} elements")
        return tuple(map(converter.structure, plain, element_types))

    if origin is tuple and element_types and ... not in element_types:
        return structure_fixed_tuple

    element_type = element_types[0] if element_types else Any
    list_type = GenericAlias(list, (element_type,))
    structure_list = list_structure_factory(cast("type", list_type), converter)
    concrete_type = origin
    if isabstract(origin):  # such as `Sequence`: use the class that cattrs would choose
        concrete_type = type(cattrs.structure([], origin[Any]))
    return lambda plain, _: concrete_type(structure_list(plain, list_type))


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


def _describe_loss(value: object, decoded: object) -> str | None:
    """Describe what `value` loses by being encoded and `decoded`, and the remedy. Return None if nothing is lost."""
    # Two times compare equal if they are the same instant, so equality misses a lost time zone. The zone matters: one
    # day after 9:00 in Berlin is not always 24 hours later.
    lost_zone = _find_lost_zone(value, decoded)
    if lost_zone is not None:
        remedy = "store the time in UTC, and the name of its zone in another field"
        return f"a time in the zone {lost_zone} would be read again with a fixed offset; {remedy}"

    if value == decoded:
        return None
    difference = _describe_difference(value, decoded)
    if not _defines_equality(value):
        return f"{difference}; give its class a method `__eq__`"
    return f"{difference}; {_UNWRITABLE}, and use no secret or private fields"


def _defines_equality(value: object) -> bool:
    return type(value).__eq__ is not object.__eq__


def _find_lost_zone(value: object, decoded: object) -> str | None:
    """Return the name of a time zone that `value` has, and that its `decoded` copy has replaced by a fixed offset."""
    original_times = Counter(_find_times(value))
    if not any(zone for zone, _ in original_times):
        return None

    decoded_times = Counter(_find_times(decoded))
    replacements = decoded_times - original_times
    if not replacements:
        return None  # a time that is missing without a replacement was only a cached attribute of its object

    missing_times = original_times - decoded_times
    return min((zone for zone, _ in missing_times if zone), default=None)


def _find_times(value: object) -> Iterator[tuple[str, datetime | time]]:
    """Yield the zone and the local time of each time inside `value`. The zone is "" unless its offset can change."""
    visited_ids = set()
    parts = [value]  # grows during the loop
    for part in parts:
        if isinstance(part, datetime | time):
            has_changing_offset = part.tzinfo is not None and part.tzinfo.utcoffset(None) is None
            zone = str(part.tzinfo) if has_changing_offset else ""
            yield zone, part.replace(tzinfo=None)
        elif type(part) not in _SCALARS and id(part) not in visited_ids:
            visited_ids.add(id(part))
            if isinstance(part, Collection) and not isinstance(part, str):
                parts.extend(part)
            if named_parts := _read_fields(part):
                parts.extend(named_parts.values())
            elif _defines_equality(part):  # following an object without `__eq__` could reach the whole program
                parts.append(object.__getstate__(part))  # its `__dict__` and `__slots__`


def _describe_difference(old: Any, new: Any, location: str = "$") -> str:
    """Describe the first difference between two values that are not equal."""
    old_fields = _read_fields(old)
    new_fields = _read_fields(new)
    if type(old) is type(new) and old_fields.keys() == new_fields.keys():
        for name in old_fields:
            if old_fields[name] != new_fields[name]:
                return _describe_difference(old_fields[name], new_fields[name], f"{location}.{name}")
    return f"{old!r:.200} would be read again as {new!r:.200} @ {location}"


def _read_fields(value: Any) -> Mapping[Any, Any]:
    """Return the parts of a value that have a key, an index or a name."""
    if isinstance(value, Mapping):
        return value
    if isinstance(value, list | tuple):
        return dict(enumerate(value))
    if _is_model(value):
        return {**vars(value), **(value.model_extra or {})}
    declared = fields(value) if is_dataclass(value) else getattr(value, "__attrs_attrs__", ())
    return {field.name: getattr(value, field.name, None) for field in declared}


def _describe_error(error: BaseException) -> str:
    """Describe a conversion error in one line, including up to three of the fields that caused it."""
    if isinstance(error, cattrs.BaseValidationError):
        messages = cattrs.transform_error(error, format_exception=lambda cause, _: _describe_error(cause))
        return "; ".join(messages[:3])
    one_line = " ".join(str(error).split())
    return f"{type(error).__name__}: {one_line:.300}"
