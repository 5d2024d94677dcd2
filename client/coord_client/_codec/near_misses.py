"""Finds the misspelled keys of a configuration. No I/O.

A *near miss* is a key that the class ignores, whose name resembles a field that the data lacks, and whose value may be
meant for that field. Only a *trial*, which decodes a changed copy of the data, shows what a class ignores or accepts.
The check runs in the event loop, so equal keys in the objects of one class share their trials. These decode only a
*sample* of the data, in which a collection keeps its first element and those with a key to try.
"""

from collections import deque
from collections.abc import Callable, Hashable, Iterator, Mapping, Set
from functools import cache
from typing import Any, NamedTuple

from coord_client._codec.fields import fields_of, find_field, is_model, list_parts, unwrap_root
from coord_client._codec.ignored_keys import OPAQUE, Read, are_ignored
from coord_client._codec.spelling import find_similar_names


class NearMiss(NamedTuple):
    """The key `name` of the JSON object `stored`, which resembles the absent key `meant`."""

    name: str
    meant: str
    owner: Any
    """The object that was decoded from `stored`."""
    stored: dict[str, Any]
    known: dict[str, Any]
    """The JSON of `owner`."""
    location: str
    """The location of `stored`, such as `$.relays[]`."""
    route: tuple[Hashable, ...]
    """The attributes and keys that lead to `owner`; `...` for an element of a list."""


def find_near_misses(value: object, stored: Any, known: Any, read: Read) -> list[NearMiss]:
    """Return the near misses in the parsed JSON `stored`. It decodes to `value`, which encodes to `known`."""
    groups, sampled = _group_similar_keys(value, stored, known)

    def read_sample(plain: Any) -> object:
        return read(_take_sample(plain, sampled))

    # A validator may need the elements that the sample lacks.
    trial = read_sample if groups and _is_valid(stored, read_sample) else read

    def is_near_miss(key: NearMiss) -> bool:
        is_ignored = key.name in _list_extra_keys(key.owner) or are_ignored([(key.stored, key.name)], stored, trial)
        return is_ignored and _fits(key, stored, read)

    return [key for keys in groups if is_near_miss(keys[0]) for key in keys]


def _group_similar_keys(value: object, stored: Any, known: Any) -> tuple[list[list[NearMiss]], dict[int, list[Any]]]:
    """Return the groups of keys that share their trials, and the sampled keys or indexes by the id of a collection."""
    groups: dict[tuple[type, str, str, type], list[NearMiss]] = {}
    sampled: dict[int, list[Any]] = {}
    find_similar = cache(find_similar_names)  # the objects of a collection tend to have the same keys

    def visit(value: Any, stored: Any, known: Any, location: str, route: tuple[Hashable, ...]) -> None:
        if known == OPAQUE or not isinstance(stored, dict | list):
            return
        value = unwrap_root(value)
        if isinstance(stored, dict) and fields_of(value):
            known = known if isinstance(known, dict) else {}  # a converter may omit the defaults
            for name, meant in find_similar(*_list_unmatched_names(value, stored, known)):
                key = NearMiss(name, meant, value, stored, known, location, route)
                groups.setdefault((type(value), name, meant, type(stored[name])), []).append(key)
            for name, stored_part in stored.items():
                field = find_field(value, name)
                if field and (name in known or name in (field.key, *field.input_keys)):
                    part, known_part = getattr(value, field.attribute, None), known.get(name, known.get(field.key))
                    visit(part, stored_part, known_part, f"{location}.{name}", (*route, field.attribute))
            return
        for index, step, part, known_part in _pair_elements(value, stored, known):
            count = len(groups)
            visit(part, stored[index], known_part, location + ("[]" if step is ... else f".{index}"), (*route, step))
            if len(groups) > count or id(stored) not in sampled:
                sampled.setdefault(id(stored), []).append(index)

    visit(value, stored, known, "$", ())
    return list(groups.values()), sampled


def _pair_elements(value: Any, stored: Any, known: Any) -> Iterator[tuple[Any, Hashable, object, Any]]:
    """Yield each key or index of a stored collection, its step of the route, and its parts of `value` and `known`."""
    if isinstance(stored, dict) and isinstance(known, dict) and isinstance(value, Mapping):
        for (step, part), (name, known_part) in zip(value.items(), known.items(), strict=False):
            if name in stored:
                yield name, step, part, known_part
    elif isinstance(stored, list) and isinstance(known, list) and known:
        parts = list(list_parts(value, len(known)))
        for index in range(len(stored)):
            position = min(index, len(known) - 1)  # a validator may remove elements
            yield index, ..., parts[position], known[position]


def _list_unmatched_names(owner: object, stored: dict[str, Any], known: dict[str, Any]) -> list[tuple[str, ...]]:
    """Return the stored keys that `owner` does not write, and the keys of the fields that the data lacks."""
    extra = _list_extra_keys(owner)
    spellings: dict[str, tuple[str, ...]] = {name: (name,) for name in known if name not in extra}
    for field in fields_of(owner).values():
        keys = field.input_keys or (field.key,)
        spellings[field.key] = (field.key, *keys)
        spellings[keys[0]] = keys
    absent = tuple(name for name, keys in spellings.items() if stored.keys().isdisjoint(keys))
    return [tuple(name for name in stored if name not in known or name in extra), absent]


def _list_extra_keys(owner: Any) -> Mapping[str, object]:
    """Return the keys that a pydantic model with `extra="allow"` keeps, although they belong to no field."""
    return (owner.model_extra or {}) if is_model(type(owner)) else {}


def _take_sample(plain: Any, sampled: dict[int, list[Any]]) -> Any:
    if isinstance(plain, dict):
        return {name: _take_sample(plain[name], sampled) for name in sampled.get(id(plain), plain)}
    if isinstance(plain, list) and id(plain) in sampled:
        return [_take_sample(plain[index], sampled) for index in sampled[id(plain)]]
    return plain


def _fits(key: NearMiss, root: Any, read: Read) -> bool:
    """Return whether the key's value may be meant for its field. Otherwise, the key is a field of another release.

    A value with the field's shape counts even if the field rejects it, because one key can have two mistakes.
    """
    value = key.stored[key.name]
    if key.meant in key.known and _shape_of(value) is _shape_of(key.known[key.meant]):
        return True
    key.stored[key.meant] = value
    fits = _is_valid(root, read)
    del key.stored[key.meant]
    return fits


def _shape_of(plain: object) -> type | None:
    return type(plain) if isinstance(plain, dict | list) else None


def _is_valid(plain: Any, read: Read) -> bool:
    try:
        read(plain)
    except Exception:  # the application's validators may raise anything
        return False
    return True


def find_resetting(misses: list[NearMiss], current: object, encode: Callable[[Any], Any]) -> list[NearMiss]:
    """Return the near misses that would reset a field of the `current` value. `encode` gives an object's JSON.

    An object is compared with the current object on its route. Where the route ends early, at a list or a new key, the
    object may have moved, so it is compared with all objects of its class from there on.
    """
    verdicts: dict[tuple[int, type, str], bool] = {}

    def resets(miss: NearMiss) -> bool:
        earlier = unwrap_root(current)
        for step in miss.route:
            if (part := _list_named_parts(earlier).get(step)) is None:
                comparison = (id(earlier), type(miss.owner), miss.meant)
                if comparison not in verdicts:
                    peers = _list_instances(earlier, type(miss.owner))
                    verdicts[comparison] = any(_differs(miss, peer, encode) for peer in peers)
                return verdicts[comparison]
            earlier = unwrap_root(part)
        return _differs(miss, earlier, encode)

    return list(filter(resets, misses))


def _differs(miss: NearMiss, earlier: object, encode: Callable[[Any], Any]) -> bool:
    """Return whether an earlier object has another value in the field that a near miss resembles."""
    try:
        if field := find_field(miss.owner, miss.meant):
            default = getattr(miss.owner, field.attribute)
            return bool(getattr(earlier, field.attribute, default) != default)
        return bool(encode(earlier).get(miss.meant) != miss.known.get(miss.meant))  # a converter has renamed the field
    except Exception:  # the application's hooks and comparisons may raise anything
        return True


def _list_named_parts(value: object) -> Mapping[Any, object]:
    return value if isinstance(value, Mapping) else {name: getattr(value, name, None) for name in fields_of(value)}


def _list_instances(value: object, kind: type) -> list[object]:
    """Return the objects of one class inside `value`."""
    parts = [value]  # grows during the loop
    seen = {id(value)}  # a field that is not stored may refer to a parent
    for part in parts:
        children = part if isinstance(part, list | tuple | Set | deque) else _list_named_parts(part).values()
        parts += [child for child in children if id(child) not in seen]
        seen.update(map(id, children))
    return [part for part in parts if isinstance(part, kind)]
