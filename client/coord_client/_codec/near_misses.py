"""Finds the misspelled keys of a configuration. No I/O.

A *near miss* is a key that the class ignores, whose name resembles a field that the data lacks, and whose value may be
meant for that field. Only a *trial*, which decodes a changed copy of the whole value, shows what a class ignores or
accepts. The check runs in the event loop, and must take time in proportion to the data, so equal keys in the objects of
one class share a trial, and the number of trials is limited.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Hashable, Mapping, Set
from functools import cache
from typing import Any, NamedTuple

from coord_client._codec.fields import (
    Field,
    fields_of,
    find_field,
    has_default_value,
    is_model,
    list_parts,
    unwrap_root,
)
from coord_client._codec.ignored_keys import MAX_TRIALS, OPAQUE, Read, are_ignored
from coord_client._codec.spelling import find_similar_names

_FindSimilar = Callable[[tuple[str, ...], tuple[str, ...]], list[tuple[str, str]]]

_Encode = Callable[[object], Any]
"""Converts an object to the dict of its JSON. May raise any exception."""

_Steps = tuple["_Steps", str] | None
"""A location as a linked list. A string for each object would repeat all the keys above that object."""


class NearMiss(NamedTuple):
    """The key `name` of the JSON object `stored`, which resembles the absent key `meant`."""

    name: str
    meant: str
    owner: object
    """The object that was decoded from `stored`."""
    stored: dict[str, Any]
    known: dict[str, Any]
    """The JSON of `owner`."""
    steps: _Steps

    @property
    def field(self) -> Field | None:
        """The field of `meant`; None if a converter has given it an unrelated key."""
        return find_field(self.owner, self.meant)

    @property
    def location(self) -> str:
        """The key's location, such as `$.relays[].host_name`."""
        parts = [f".{self.name}"]
        steps = self.steps
        while steps is not None:
            steps, step = steps
            parts.append(step)
        return "$" + "".join(reversed(parts))


def find_near_misses(value: object, stored: Any, known: Any, read: Read) -> list[NearMiss]:
    """Return the near misses in the parsed JSON `stored`. It decodes to `value`, which encodes to `known`."""
    candidates = _keep_fitting(_list_similar_keys(value, stored, known), stored, read)
    return _keep_ignored(candidates, stored, read)


def _list_similar_keys(value: object, stored: Any, known: Any) -> list[NearMiss]:
    """Return the undeclared keys whose names resemble absent fields."""
    found: list[NearMiss] = []
    find_similar = cache(find_similar_names)  # the objects of a collection tend to have the same keys

    def visit(value: Any, stored: Any, known: Any, steps: _Steps) -> None:
        if known == OPAQUE or not isinstance(stored, dict | list):
            return
        value = unwrap_root(value)
        if isinstance(stored, dict) and fields_of(value):
            known = known if isinstance(known, dict) else {}
            for name, meant in _pair_names(value, stored, known, find_similar):
                found.append(NearMiss(name, meant, value, stored, known, steps))
            for name, stored_part in stored.items():
                if isinstance(stored_part, dict | list) and (field := find_field(value, name)):
                    known_part = known.get(field.key if name in field.input_keys else name)
                    if known_part is not None or name == field.key:  # a converter may omit the defaults
                        visit(getattr(value, field.attribute, None), stored_part, known_part, (steps, f".{name}"))
        elif isinstance(stored, dict) and isinstance(known, dict):
            for part, (name, known_part) in zip(list_parts(value, len(known)), known.items(), strict=True):
                visit(part, stored.get(name), known_part, (steps, f".{name}"))
        elif isinstance(stored, list) and isinstance(known, list) and known:
            parts = list(list_parts(value, len(known)))
            for index, element in enumerate(stored):
                position = min(index, len(known) - 1)  # a validator may remove elements
                visit(parts[position], element, known[position], (steps, "[]"))

    visit(value, stored, known, None)
    return found


def _pair_names(
    owner: object, stored: dict[str, Any], known: dict[str, Any], find_similar: _FindSimilar
) -> list[tuple[str, str]]:
    """Return each undeclared key of one object, with each absent key that it resembles."""
    extra = _find_extra_keys(owner)
    unwritten = [name for name in stored if name not in known or name in extra]
    if not unwritten:
        return []

    fields = fields_of(owner).values()
    aliases = {key for field in fields for key in field.input_keys}
    undeclared = tuple(name for name in unwritten if name not in aliases)
    declared = [(field.input_keys or [field.key])[0] for field in fields]  # a converter may omit the defaults
    names = tuple(dict.fromkeys(declared + [name for name in known if name not in extra]))

    def is_absent(name: str) -> bool:
        field = find_field(owner, name)
        return name not in stored and not (field and any(key in stored for key in field.input_keys))

    return [(name, meant) for name, meant in find_similar(undeclared, names) if is_absent(meant)]


def _find_extra_keys(owner: Any) -> Mapping[str, object]:
    """Return the keys that a pydantic model with `extra="allow"` keeps, although they belong to no field."""
    return (owner.model_extra or {}) if is_model(type(owner)) else {}


def _keep_fitting(candidates: list[NearMiss], root: Any, read: Read) -> list[NearMiss]:
    """Return the keys whose values may be meant for their fields. The other keys are fields of another release.

    A value with the field's shape counts even if the field rejects it, because one key can have two mistakes.
    """
    verdicts: dict[Hashable, bool] = {}

    def fits(key: NearMiss) -> bool:
        value = key.stored[key.name]
        if key.meant in key.known and _shape_of(value) is _shape_of(key.known[key.meant]):
            return True
        trial = (type(key.owner), key.meant, type(value))
        if trial not in verdicts:
            verdicts[trial] = len(verdicts) < MAX_TRIALS and _is_accepted(key, root, read)
        return verdicts[trial]

    return list(filter(fits, candidates))


def _shape_of(plain: object) -> type | None:
    return type(plain) if isinstance(plain, dict | list) else None


def _is_accepted(key: NearMiss, root: Any, read: Read) -> bool:
    """Return whether `root` can be decoded if the field gets the value of the key."""
    key.stored[key.meant] = key.stored[key.name]
    try:
        read(root)
    except Exception:  # the application's validators may raise anything
        return False
    finally:
        del key.stored[key.meant]
    return True


def _keep_ignored(candidates: list[NearMiss], root: Any, read: Read) -> list[NearMiss]:
    """Return the keys that no hook or validator reads. All are tried together, and a set that fails is halved."""
    ignored = []
    groups: defaultdict[tuple[bool, type, str], list[NearMiss]] = defaultdict(list)
    for key in candidates:
        if key.name in _find_extra_keys(key.owner):
            ignored.append(key)
        else:
            groups[_seems_read(key), type(key.owner), key.name].append(key)

    # If the trials run out, the keys that remain count as read, so those that seem read come last.
    pending = [[groups[group] for group in sorted(groups, key=lambda group: group[0])]] if groups else []
    for _ in range(MAX_TRIALS):
        if not pending:
            break
        batch = pending.pop()
        if are_ignored([(first.stored, first.name) for first, *_ in batch], root, read):
            ignored += [key for keys in batch for key in keys]
        elif half := len(batch) // 2:
            pending += [batch[half:], batch[:half]]
    return ignored


def _seems_read(key: NearMiss) -> bool:
    """Return whether the field has the value of the key, or another value than its default."""
    if key.meant in key.known and key.stored[key.name] == key.known[key.meant]:
        return True
    return key.field is not None and not has_default_value(key.owner, key.field, converts=False)


def find_resetting(misses: list[NearMiss], value: object, current: object, encode: _Encode) -> list[NearMiss]:
    """Return the near misses of `value` whose fields do not have their defaults in the `current` value.

    An object is compared with the current object under the same keys. An element of a list has no identity, so it is
    compared with all elements. An object in a new place may have moved, so it is compared with all of its class.
    """
    places: dict[tuple[int, Hashable], int] = {}
    place_by_id = {id(part): place for place, part in _locate_objects(value, places)}
    earlier: defaultdict[int | type | None, list[object]] = defaultdict(list)
    for place, part in _locate_objects(current, places):
        earlier[place].append(part)
        earlier[type(part)].append(part)

    verdicts: dict[Hashable, bool] = {}

    def resets(miss: NearMiss) -> bool:
        place = place_by_id.get(id(miss.owner))
        peers = place if place in earlier else type(miss.owner)
        comparison = (peers, type(miss.owner), miss.meant)
        if comparison not in verdicts:
            verdicts[comparison] = not all(_keeps_field(miss, part, encode) for part in earlier[peers])
        return verdicts[comparison]

    return list(filter(resets, misses))


def _keeps_field(miss: NearMiss, earlier: object, encode: _Encode) -> bool:
    """Return whether an earlier object has the default to which the near miss leaves its field."""
    field = miss.field
    if field is None:
        try:
            return bool(encode(earlier).get(miss.meant) == miss.known.get(miss.meant))
        except Exception:  # the application's hooks may raise anything
            return False
    default = getattr(miss.owner, field.attribute, None)
    if (getattr(earlier, field.attribute, default) == default) is True:  # an array compares by element
        return True
    return type(earlier) is type(miss.owner) and has_default_value(earlier, field, converts=False)


def _locate_objects(value: object, places: dict[tuple[int, Hashable], int]) -> list[tuple[int, object]]:
    """Return each object with fields inside `value`, and the number of its place.

    `places` numbers each pair of a parent's place and a key. The elements of a list share one place.
    """
    found = []
    ancestor_ids = set()  # a field that is not stored may refer to a parent

    def visit(part: object, place: int) -> None:
        children: list[tuple[Hashable, object]]
        if id(part) in ancestor_ids:
            return
        if fields := fields_of(part):
            found.append((place, part))
            children = [(name, getattr(part, name, None)) for name in fields]
        elif isinstance(part, Mapping):
            children = list(part.items())
        elif isinstance(part, list | tuple | Set | deque):
            children = [(None, element) for element in part]
        else:
            return
        ancestor_ids.add(id(part))
        for key, child in children:
            visit(child, places.setdefault((place, key), len(places) + 1))
        ancestor_ids.remove(id(part))

    visit(value, 0)
    return found
