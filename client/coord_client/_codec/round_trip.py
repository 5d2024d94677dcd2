"""Compares a value with the copy that decoding its JSON returns. No I/O."""

from collections import Counter, deque
from collections.abc import Collection, Iterator, Mapping
from datetime import datetime, time
from typing import Any, Final, NamedTuple

from coord_client._codec.fields import fields_of, is_model

UNWRITABLE: Final = "give each field a value of its annotated type"

_SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes})


class _Traits(NamedTuple):
    """The properties of a time or of a deque that `==` does not compare."""

    local_time: datetime | time | None = None
    """None for a deque."""
    zone: str = ""
    """Name of the time's zone; "" unless its offset can change."""
    maxlen: int | None = None

    @property
    def can_be_lost(self) -> bool:
        return bool(self.zone) or self.maxlen is not None


def describe_loss(value: object, decoded: object) -> str | None:
    """Describe what `value` loses by being encoded and `decoded`, and the remedy. Return None if nothing is lost."""
    # Two times compare equal if they are the same instant, so equality misses a lost time zone. The zone matters: one
    # day after 9:00 in Berlin is not always 24 hours later.
    lost = _find_lost_trait(value, decoded)
    if lost is not None and lost.zone:
        remedy = "store the time in UTC, and the name of its zone in another field"
        return f"a time in the zone {lost.zone} would be read again with a fixed offset; {remedy}"
    if lost is not None:
        remedy = "give its field a `default_factory` with that `maxlen`, or store a deque without one"
        return f"a deque would be read again without its maxlen of {lost.maxlen}; {remedy}"

    if value == decoded:
        return None
    difference = _describe_difference(value, decoded)
    if not _defines_equality(value):
        return f"{difference}; give its class a method `__eq__`"
    return f"{difference}; {UNWRITABLE}, and use no secret or private fields"


def _defines_equality(value: object) -> bool:
    return type(value).__eq__ is not object.__eq__


def _find_lost_trait(value: object, decoded: object) -> _Traits | None:
    """Return a time zone or a `maxlen` that `value` has, and that its `decoded` copy has replaced."""
    original = Counter(_find_traits(value))
    if not any(traits.can_be_lost for traits in original):
        return None

    copied = Counter(_find_traits(decoded))
    replaced_kinds = {traits.local_time is None for traits in copied - original}
    for traits in original - copied:
        # An object that is missing without a replacement was only a cached attribute.
        if traits.can_be_lost and (traits.local_time is None) in replaced_kinds:
            return traits
    return None


def _find_traits(value: object) -> Iterator[_Traits]:
    """Yield the traits of each time and each deque inside `value`."""
    visited_ids = set()
    parts = [value]  # grows during the loop
    for part in parts:
        if type(part) in _SCALARS:
            continue
        if isinstance(part, datetime | time):
            has_changing_offset = part.tzinfo is not None and part.tzinfo.utcoffset(None) is None
            zone = str(part.tzinfo) if has_changing_offset else ""
            yield _Traits(local_time=part.replace(tzinfo=None), zone=zone)
        elif id(part) not in visited_ids:
            visited_ids.add(id(part))
            if isinstance(part, deque):
                yield _Traits(maxlen=part.maxlen)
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
    if is_model(value):
        return {**vars(value), **(value.model_extra or {})}
    return {name: getattr(value, name, None) for name in fields_of(value)}
