"""Converts records to JSON and back with cattrs. Models of pydantic use their own methods. No I/O."""

from __future__ import annotations

import json
import reprlib
from collections.abc import Callable, Mapping
from dataclasses import is_dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from functools import cache
from typing import Any, Final, Generic, TypeVar
from uuid import UUID

import cattrs
from cattrs.preconf.json import make_converter

from coord_client.recipes.replicated._keys import escape
from coord_protocol.arguments import require_type
from coord_protocol.errors import InvalidRecord
from coord_protocol.paths import join

V = TypeVar("V")

_ENCODER: Final = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))
_UNSUPPORTED: Final = "use a dataclass, an attrs class or a pydantic model, or pass a `converter` with hooks for it"
_NO_FIELDS: Final = ("__dict__", "__weakref__", "__pydantic_fields_set__")
_UNREADABLE: Final = "run a release that knows its values, or correct, overwrite or delete the record"
_UNWRITABLE: Final = "give each field a value of its annotated type"


class RecordType(Generic[V]):
    """The class of the records below `path`. Raises `TypeError` if `converter` does not support that class."""

    def __init__(self, path: str, kind: Any, converter: cattrs.Converter | None) -> None:
        require_type("converter", converter, cattrs.Converter, optional=True)
        self.path = path
        self._kind = kind
        converter = converter or _default_converter()
        try:
            self._structure = converter.get_structure_hook(kind)
            self._unstructure = converter.get_unstructure_hook(kind)
        except Exception as error:  # such as a `NameError` for an annotation
            raise TypeError(f"{path}: cannot convert {kind!r} to JSON ({_reason(error)}); {_UNSUPPORTED}") from error

    def path_of(self, key: str) -> str:
        return join(self.path, escape(key))

    def decode(self, key: str, data: bytes) -> V:
        """Return a new object for the data of a znode. Raises `InvalidRecord`."""
        if not data:
            raise self._invalid(key, "the znode has no data", f"write JSON to it, or move it out of {self.path}")
        try:
            return self._from_json(data)
        except Exception as error:  # the application's validators may raise anything
            raise self._invalid(key, f"it cannot be decoded ({_reason(error)})", _UNREADABLE) from error

    def encode(self, key: str, value: V) -> bytes:
        """Return the JSON of a value, without unknown fields. Raises `InvalidRecord`."""
        try:
            return _ENCODER.encode(self._unstructure(value)).encode()
        except Exception as error:
            problem = f"{reprlib.repr(value)} cannot be encoded ({_reason(error)})"
            raise self._invalid(key, problem, _UNWRITABLE) from error

    def require_round_trip(self, key: str, value: V, data: bytes) -> None:
        """Raise `InvalidRecord` unless `data` is decoded to an object that equals `value`."""
        try:
            difference = _difference(value, self._from_json(data))
        except Exception as error:
            problem = f"it could not be read again ({_reason(error)})"
            raise self._invalid(key, problem, "store a value that its class accepts") from error
        if difference is not None and type(value).__eq__ is object.__eq__:
            raise self._invalid(key, difference, "give its class a method `__eq__`")
        if difference is not None:
            raise self._invalid(key, difference, f"{_UNWRITABLE}, and use no secret or private fields")

    def is_decoded_to(self, value: V, data: bytes) -> bool:
        """Return whether `require_round_trip` accepts `data`."""
        try:
            self.require_round_trip("", value, data)
        except InvalidRecord:
            return False
        return True

    def _from_json(self, data: bytes) -> V:
        value: V = self._structure(json.loads(data.decode()), self._kind)
        return value

    def _invalid(self, key: str, problem: str, remedy: str) -> InvalidRecord:
        return InvalidRecord(self.path_of(key), key, f"{problem}; {remedy}")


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
    converter.register_structure_hook_factory(_has_fields, _only_from_objects)
    # pydantic is not imported, because the client does not depend on it.
    converter.register_unstructure_hook_func(
        _is_model, lambda model: model.model_dump(mode="json", by_alias=True, round_trip=True, warnings=False)
    )
    converter.register_structure_hook_func(_is_model, lambda plain, kind: kind.model_validate_json(json.dumps(plain)))
    return converter


def _has_fields(kind: Any) -> bool:
    return is_dataclass(kind) or hasattr(kind, "__attrs_attrs__")


def _only_from_objects(kind: Any, converter: cattrs.Converter) -> Callable[[Any, Any], Any]:
    """Return the hook for a class. cattrs itself would read a list or a string as an object with all its defaults."""
    structure = converter.gen_structure_attrs_fromdict(kind)

    def structure_object(plain: Any, _: Any) -> Any:
        if not isinstance(plain, dict):
            raise ValueError(f"{reprlib.repr(plain)} is not a JSON object")
        return structure(plain, kind)

    return structure_object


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
    if plain not in (value, str(value)):  # the keys of a JSON object are always strings
        raise ValueError(f"{reprlib.repr(plain)} is not a valid {kind.__name__}")
    return value


def _difference(old: Any, new: Any, place: str = "$") -> str | None:
    """Describe the first difference between a value and its decoded copy. Return None if there is no difference."""
    if old == new:
        return None
    # In the hour that daylight saving time repeats, `==` is false for the same instant in another zone (PEP 495).
    if _has_zone(old) and _has_zone(new) and old.timestamp() == new.timestamp():
        return None
    olds, news = _fields_of(old), _fields_of(new)
    if type(old) is type(new) and olds.keys() == news.keys() and olds != news:
        return next(filter(None, (_difference(olds[name], news[name], f"{place}.{name}") for name in olds)), None)
    return f"{old!r:.200} would be read again as {new!r:.200} @ {place}"


def _has_zone(value: object) -> bool:
    return isinstance(value, datetime) and value.tzinfo is not None


def _fields_of(value: Any) -> Mapping[Any, Any]:
    if isinstance(value, Mapping):
        return value
    if isinstance(value, list | tuple):
        return dict(enumerate(value))
    slots = {
        name: getattr(value, name, None) for kind in type(value).__mro__ for name in getattr(kind, "__slots__", ())
    }
    return {name: part for name, part in (slots | getattr(value, "__dict__", {})).items() if name not in _NO_FIELDS}


def _reason(error: BaseException) -> str:
    """Describe an error of a conversion, with the fields that have caused it."""
    if isinstance(error, cattrs.BaseValidationError):
        return "; ".join(cattrs.transform_error(error, format_exception=lambda each, _: _reason(each))[:3])
    return f"{type(error).__name__}: {' '.join(str(error).split()):.300}"
