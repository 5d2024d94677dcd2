"""Finds the keys of a JSON value that a class ignores. No I/O.

A key is *unwritten* if the `stored` JSON has it, but the `known` JSON, which encodes the decoded value again, does not.
A class may still read such a key, through an alias or a validator. A key counts as *ignored* only if the class decodes
the same value whatever the key holds.

Keys are identified by *locations* such as `$.lines[].coupon`.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any, Final, NamedTuple

from coord_client.recipes._fields import fields_of, find_objects, is_model

MIN_MISSPELLED_LETTERS: Final = 4
"""Length of the shortest word that can be misspelled. Shorter words, such as "ms" and "s", differ by design."""

MAX_TRIALS: Final = 50
"""Number of unwritten names that are tried separately; the rest are tried together. Each trial decodes the value, and a
validator that respells a large mapping leaves thousands of names unwritten."""

OPAQUE: Final = "\0opaque"
"""Stands in the `known` JSON for an object that cannot be encoded. All keys of that object count as read."""

_COMMENT_MARKS: Final = ("#", "//", "_")
"""JSON has no comments, so people turn a key off with such a prefix."""

_NONSENSE: Final = ([["\0"]], False)
"""Two values of which a field rejects or reflects at least one, even if it uses only their truth."""

Read = Callable[[Any], object]
"""Decodes parsed JSON without changing it. Raises any exception for invalid data."""


class _Key(NamedTuple):
    """An unwritten key of the JSON object `stored`, which corresponds to the object `known`."""

    name: str
    location: str
    stored: dict[str, Any]
    known: dict[str, Any]


def find_ignored_keys(stored: Any, known: Any, default_flags: list[bool], read: Read) -> list[str]:
    """Return the locations of the ignored keys, apart from those that have their defaults by the flags of a mark."""
    # The keys with one name are tried together, so that a long list of objects is not decoded once for each object.
    by_name: defaultdict[str, list[_Key]] = defaultdict(list)
    for key in _list_unwritten_keys(stored, known, "$", iter(default_flags)):
        by_name[key.name].append(key)

    groups = sorted(by_name.values(), key=lambda keys: keys[0].location.count("."))  # outer keys first
    if len(groups) > MAX_TRIALS:
        groups[MAX_TRIALS:] = [list(chain.from_iterable(groups[MAX_TRIALS:]))]

    locations: list[str] = []
    for keys in groups:
        ignored_parents = tuple(location + separator for location in locations for separator in ".[")
        remaining = [key for key in keys if not key.location.startswith(ignored_parents)]
        if remaining and _are_ignored(remaining, stored, read):
            locations.append(remaining[0].location)
    return locations


def find_misspelled_key(value: object, stored: Any, known: Any, read: Read) -> tuple[str, str] | None:
    """Return the location of an ignored key that is a near miss of an absent field, and the name of that field."""
    objects_by_id = {}
    for part, plain in list(find_objects(value, known)):
        objects_by_id[id(plain)] = part
        if isinstance(plain, dict):
            for name in _list_extra_keys(part):
                plain.pop(name, None)

    for key in list(_list_unwritten_keys(stored, known, "$", iter(()))):
        owner = objects_by_id.get(id(key.known))
        declared = [field.input_key or field.key for field in fields_of(owner).values()]
        if not declared:  # a mapping has no fields
            continue
        for field in (*key.known, *declared):  # a converter may omit the defaults
            if field in key.stored or not is_near_miss(key.name, field):
                continue
            is_ignored = key.name in _list_extra_keys(owner) or _are_ignored([key], stored, read)
            if is_ignored and _fits(key, field, stored, read):
                return key.location, field
    return None


def _list_extra_keys(part: Any) -> list[str]:
    """Return the keys that a pydantic model with `extra="allow"` keeps, although they belong to no field."""
    return list(part.model_extra or ()) if is_model(part) else []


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
                yield _Key(name, f"{location}.{name}", stored, known_fields)
            if isinstance(part, dict | list):
                yield from _list_unwritten_keys(part, known_fields.get(name), f"{location}.{name}", flags)


def _are_ignored(keys: list[_Key], root: Any, read: Read) -> bool:
    """Return whether the decoded value of `root` is the same if these keys inside it hold nonsense."""
    before = read(root)
    originals = [key.stored[key.name] for key in keys]
    try:
        results = []
        for nonsense in _NONSENSE:
            for key in keys:
                key.stored[key.name] = nonsense
            results.append(read(root))
    except Exception:  # the application's validators may raise anything
        return False
    finally:
        for key, original in zip(keys, originals, strict=True):
            key.stored[key.name] = original

    # A default such as `uuid4` makes every result different, so a difference then proves nothing.
    return all(result == before for result in results) or read(root) != before


def _fits(key: _Key, field: str, root: Any, read: Read) -> bool:
    """Return whether the key's value may be meant for `field`. Otherwise, the key is a field of another release.

    A value with the field's shape counts even if the field rejects it, because one key can have two mistakes.
    """
    value = key.stored[key.name]
    if field in key.known and _shape_of(value) is _shape_of(key.known[field]):
        return True
    key.stored[field] = value
    try:
        read(root)
    except Exception:
        return False
    finally:
        del key.stored[field]
    return True


def _shape_of(plain: object) -> type | None:
    return type(plain) if isinstance(plain, dict | list) else None


def is_near_miss(key: str, field: str) -> bool:
    """Return whether a key differs from a field only in case and separators, or in one letter of a long word.

    >>> [is_near_miss(key, "max_size") for key in ("maxSize", "MAXSIZE", "max_szie", "max_siz", "max-sizes")]
    [True, True, True, True, True]
    >>> [is_near_miss(key, "max_size") for key in ("min_size", "mix_size", "max_size2", "max_size_b", "max_side_s")]
    [False, False, False, False, False]
    """
    if key.startswith(_COMMENT_MARKS) and not field.startswith(_COMMENT_MARKS):
        return False
    key_words = _split_words(key)
    field_words = _split_words(field)
    if "".join(key_words) == "".join(field_words):
        return True
    if len(key_words) != len(field_words):
        return False

    differences = [pair for pair in zip(key_words, field_words, strict=True) if pair[0] != pair[1]]
    if len(differences) != 1:
        return False
    [(typed, word)] = differences
    return word.isalpha() and len(word) >= MIN_MISSPELLED_LETTERS and _is_one_slip(typed, word)


def _split_words(name: str) -> list[str]:
    """Split a name in snake case, kebab case or camel case into its words and numbers, in lower case."""
    separated = re.sub(r"(?<=[a-z])(?=[A-Z])", "_", name)
    return re.findall(r"[^\W\d_]+|\d+", separated.lower())


def _is_one_slip(typed: str, word: str) -> bool:
    """Return whether two different words differ by one added, missing or wrong letter, or by two swapped letters."""
    while typed[:1] == word[:1]:
        typed = typed[1:]
        word = word[1:]
    swapped = word[1:2] + word[:1] + word[2:]
    return typed[1:] in (word, word[1:]) or typed in (word[1:], swapped)
