"""The types of the standard library that states and commands may contain."""

from base64 import b64decode, b64encode
from collections import Counter, OrderedDict, deque
from collections.abc import Callable
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any, Final, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

SCALARS: Final = frozenset({type(None), bool, int, float, str})
"""Types that JSON stores exactly."""

MAPPINGS: Final = frozenset({dict, Counter, OrderedDict})
SEQUENCES: Final = frozenset({list, tuple, deque})


class Atom(NamedTuple):
    """Converts an immutable type to JSON and back. Values that only compare equal get different JSON."""

    encode: Callable[[Any], Any]
    decode: Callable[[Any], Any]


def _encode_time(value: datetime | time) -> list[Any]:
    zone = value.tzinfo
    local = [value.replace(tzinfo=None).isoformat(), value.fold]
    if zone is None:
        return local
    if type(zone) is timezone:
        return [*local, zone.utcoffset(None).total_seconds(), zone.tzname(None)]
    if type(zone) is ZoneInfo and zone.key is not None:
        return [*local, zone.key]
    raise TypeError(f"the time zone {zone!r} is not supported; use datetime.timezone or ZoneInfo(name)")


def _decode_time(kind: Any, text: str, fold: int, *zone: Any) -> Any:
    local = kind.fromisoformat(text).replace(fold=fold)
    match zone:
        case [key]:
            return local.replace(tzinfo=ZoneInfo(key))
        case [seconds, name]:
            offset = timedelta(seconds=seconds)
            is_named = name != timezone(offset).tzname(None)
            return local.replace(tzinfo=timezone(offset, name) if is_named else timezone(offset))
    return local


ATOMS: Final[dict[type, Atom]] = {
    bytes: Atom(lambda data: b64encode(data).decode(), b64decode),
    Decimal: Atom(str, Decimal),
    UUID: Atom(str, UUID),
    date: Atom(date.isoformat, date.fromisoformat),
    datetime: Atom(_encode_time, lambda parts: _decode_time(datetime, *parts)),
    time: Atom(_encode_time, lambda parts: _decode_time(time, *parts)),
    timedelta: Atom(lambda span: [span.days, span.seconds, span.microseconds], lambda parts: timedelta(*parts)),
}
