"""Finds the keys of a JSON value that a class ignores. No I/O.

A key is *unwritten* if the `stored` JSON has it, but the `known` JSON, which encodes the decoded value again, does not.
A class may still read such a key, through an alias or a validator. A key counts as *ignored* only if the class decodes
the same value whatever the key holds.

Keys are identified by *locations* such as `$.lines[].coupon`.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any, Final, NamedTuple

MAX_TRIALS: Final = 50
"""Limit for the trials of one search. Each trial decodes the whole value, and a validator that respells a large mapping
leaves thousands of names unwritten."""

OPAQUE: Final = "\0opaque"
"""Stands in the `known` JSON for an object that cannot be encoded. All keys of that object count as read."""

_NONSENSE: Final = ([["\0"]], False)
"""Two values of which a field rejects or reflects at least one, even if it uses only their truth."""

Read = Callable[[Any], object]
"""Decodes parsed JSON without changing it. Raises any exception for invalid data."""


class _Key(NamedTuple):
    """An unwritten key of the JSON object `stored`."""

    name: str
    location: str
    stored: dict[str, Any]


def find_ignored_keys(stored: Any, known: Any, default_flags: list[bool], read: Read) -> list[str]:
    """Return the locations of the ignored keys, apart from those that have their defaults by `default_flags`."""
    # The keys with one name are tried together, so that a long list of objects is not decoded once for each object.
    by_name: defaultdict[str, list[_Key]] = defaultdict(list)
    for key in _list_unwritten_keys(stored, known, "$", iter(default_flags)):
        by_name[key.name].append(key)

    groups = sorted(by_name.values(), key=lambda keys: keys[0].location.count("."))  # outer keys first
    if len(groups) > MAX_TRIALS:  # the rest are tried together
        groups[MAX_TRIALS:] = [list(chain.from_iterable(groups[MAX_TRIALS:]))]

    locations: list[str] = []
    for keys in groups:
        ignored_parents = tuple(location + separator for location in locations for separator in ".[")
        remaining = [key for key in keys if not key.location.startswith(ignored_parents)]
        if remaining and are_ignored([(key.stored, key.name) for key in remaining], stored, read):
            locations.append(remaining[0].location)
    return locations


def _list_unwritten_keys(stored: Any, known: Any, location: str, flags: Iterator[bool]) -> Iterator[_Key]:
    """Yield the unwritten keys in the order of the text, and skip each key whose flag is True."""
    if known == OPAQUE:
        known = stored
    if isinstance(stored, list):
        known_elements = known if isinstance(known, list) and known else [{}]
        for index, element in enumerate(stored):
            known_element = known_elements[min(index, len(known_elements) - 1)]  # a validator may remove elements
            yield from _list_unwritten_keys(element, known_element, f"{location}[]", flags)
    elif isinstance(stored, dict):
        known_fields = known if isinstance(known, dict) else {}
        for name, part in stored.items():
            if next(flags, False):
                continue
            if name not in known_fields:
                yield _Key(name, f"{location}.{name}", stored)
            if isinstance(part, dict | list):
                yield from _list_unwritten_keys(part, known_fields.get(name), f"{location}.{name}", flags)


def are_ignored(keys: list[tuple[dict[str, Any], str]], root: Any, read: Read) -> bool:
    """Return whether `root` decodes to the same value if some keys hold nonsense. Each key comes with its object."""
    originals = [stored[name] for stored, name in keys]
    try:
        results = []
        for nonsense in _NONSENSE:
            for stored, name in keys:
                stored[name] = nonsense
            results.append(read(root))
    except Exception:  # the application's validators may raise anything
        return False
    finally:
        for (stored, name), original in zip(keys, originals, strict=True):
            stored[name] = original

    before = read(root)
    # A default such as `uuid4` makes every result different, so a difference then proves nothing.
    return all(result == before for result in results) or read(root) != before
