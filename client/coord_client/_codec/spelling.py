"""Decides which keys look like misspellings of which fields. No I/O."""

from __future__ import annotations

import re
from collections import defaultdict
from functools import lru_cache
from typing import Final

from coord_client._codec.fields import MAX_CACHED_CLASSES

MIN_MISSPELLED_LETTERS: Final = 4
"""Length of the shortest word that can be misspelled. Shorter words, such as "ms" and "s", differ by design."""

_COMMENT_PREFIXES: Final = ("#", "//", "_")
"""JSON has no comments, so people turn a key off with such a prefix."""


def find_similar_names(keys: tuple[str, ...], fields: tuple[str, ...]) -> list[tuple[str, str]]:
    """Return each pair of a key and a field that it resembles, without comparing each key with each field.

    >>> find_similar_names(("limt", "size", "HOST"), ("host", "limit"))
    [('limt', 'limit'), ('HOST', 'host')]
    """
    index, max_length = _build_index(fields)
    pairs = []
    for key in keys:
        letters = "".join(_split_words(key))
        if len(letters) <= max_length + 1:
            close = {field for variant in _list_variants(letters) for field in index.get(variant, ())}
            pairs += [(key, field) for field in sorted(close) if resembles(key, field)]
    return pairs


@lru_cache(maxsize=MAX_CACHED_CLASSES)
def _build_index(fields: tuple[str, ...]) -> tuple[dict[str, list[str]], int]:
    """Return the fields by their variants, and the length of the longest variant."""
    index = defaultdict(list)
    for field in fields:
        for variant in _list_variants("".join(_split_words(field))):
            index[variant].append(field)
    return index, max(map(len, index))


def _list_variants(letters: str) -> list[str]:
    """Return a name, and that name without each of its letters. Two names that differ by one slip share a variant."""
    return [letters[:position] + letters[position + 1 :] for position in range(len(letters) + 1)]


def resembles(key: str, field: str) -> bool:
    """Return whether a key differs from a field only in case and separators, or in one letter of a long word.

    >>> [resembles(key, "max_size") for key in ("maxSize", "MAXSIZE", "max_szie", "max_siz", "max-sizes")]
    [True, True, True, True, True]
    >>> [resembles(key, "max_size") for key in ("min_size", "mix_size", "max_size2", "max_size_b", "max_side_s")]
    [False, False, False, False, False]
    """
    if key.startswith(_COMMENT_PREFIXES) and not field.startswith(_COMMENT_PREFIXES):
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
