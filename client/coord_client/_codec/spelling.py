"""Decides which keys look like misspellings of which fields. No I/O."""

import re
from functools import lru_cache
from typing import Final

MIN_MISSPELLED_LETTERS: Final = 4
"""Length of the shortest word that can be misspelled. Shorter words, such as "ms" and "s", differ by design."""

_COMMENT_PREFIXES: Final = ("#", "//", "_")
"""JSON has no comments, so people turn a key off with such a prefix."""


def find_similar_names(keys: tuple[str, ...], fields: tuple[str, ...]) -> list[tuple[str, str]]:
    """Return each pair of a key and a field that it resembles.

    >>> find_similar_names(("limt", "size", "HOST"), ("host", "limit"))
    [('limt', 'limit'), ('HOST', 'host')]
    """
    return [(key, field) for key in keys for field in fields if resembles(key, field)]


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


@lru_cache(maxsize=4096)  # each key is compared with each absent field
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
