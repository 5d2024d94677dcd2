"""Paths of znodes: rules and helper functions (ZooKeeper's `PathUtils`).

A path starts with `/`, does not end with `/`, has no empty, `.` or `..` component, and none of the characters
U+0000–001F, U+007F–009F, U+D800–F8FF, U+FFF0–FFFF. Characters above U+FFFF are also refused: Java checks UTF-16 units,
and there they are pairs of surrogates.
"""

import re
from typing import Final

from coord_protocol.arguments import wrong_type

_FORBIDDEN: Final = "\x00-\x1f\x7f-\x9f\ud800-\uf8ff\ufff0-\U0010ffff"
_VALID: Final = re.compile(rf"/|(?:/(?!\.\.?(?:/|\Z))[^/{_FORBIDDEN}]+)+").fullmatch

MAX_PATH_LENGTH: Final = 4096
"""Maximum number of characters in a znode's path."""

MAX_DEPTH: Final = 128
"""Maximum number of components in a path. Each change visits all ancestors, for quotas, watches and sizes."""

_RECIPE_CHARACTERS: Final = 200
_RECIPE_LEVELS: Final = 4
"""Upper bounds for the characters and the components that a recipe adds to the path that it is given."""

SEQUENCE_DIGITS: Final = 10

MAX_SEQUENCE: Final = 9_999_999_999
"""Highest sequence number that coord assigns. kazoo and Curator compare the numbers as text, so a sign or an eleventh
digit would give their locks two holders."""

OVERFLOW_SEQUENCE: Final = 2**31 - 1
"""Sequence number at which ZooKeeper's counter overflows. From then on, ZooKeeper repeats this number or assigns
negative numbers. coord assigns neither, so these numbers always show an overflow in ZooKeeper, even after an import."""


def is_valid_path(path: str) -> bool:
    """Return whether coord accepts `path`. ZooKeeper has no limits for length and depth.

    >>> is_valid_path("/a/b"), is_valid_path("/a/"), is_valid_path("/a/../b")
    (True, False, False)
    """
    return len(path) <= MAX_PATH_LENGTH and path.count("/") <= MAX_DEPTH and _VALID(path) is not None


def explain_limits(path: str) -> str:
    """Return how a refused path exceeds coord's limits, or may exceed them within a recipe; otherwise "".

    >>> explain_limits("/a" * 129), explain_limits("/a")
    ('the path is too deep: it has 129 components, and the limit is 128, including a chroot', '')
    """
    length = len(path)
    depth = path.count("/")
    characters = f"it has {length:,} characters, and the limit is {MAX_PATH_LENGTH:,}, including a chroot"
    components = f"it has {depth:,} components, and the limit is {MAX_DEPTH}, including a chroot"
    if length > MAX_PATH_LENGTH:
        return f"the path is too long: {characters}"
    if depth > MAX_DEPTH:
        return f"the path is too deep: {components}"
    if length > MAX_PATH_LENGTH - _RECIPE_CHARACTERS:
        return f"the path may be too long: {characters}, a sequence number and the names that a recipe adds"
    if depth > MAX_DEPTH - _RECIPE_LEVELS:
        return f"the path may be too deep: {components} and the znodes that a recipe adds"
    return ""


def validate_path(path: str) -> None:
    """Raise `ValueError` with the reason if `path` is invalid.

    >>> validate_path("/a//b")
    Traceback (most recent call last):
    ValueError: invalid path '/a//b': an empty component
    """
    try:
        if _VALID(path) is None:
            raise ValueError(f"invalid path {path!r}: {_describe_problem(path)}")
    except TypeError:
        raise wrong_type("path", path, "str") from None


def _describe_problem(path: str) -> str:
    """Return why an invalid path is invalid."""
    if not path:
        return "a path cannot be empty"
    if path[0] != "/":
        return "a path must start with '/'"
    if match := re.search(f"[{_FORBIDDEN}]", path):
        return f"character U+{ord(match[0]):04X} at {match.start()} is not allowed"
    if path[-1] == "/":
        return "a path must not end with '/'"

    components = path[1:].split("/")
    if "" in components:
        return "an empty component"
    relative = [component for component in components if component in {".", ".."}]
    return f"relative component {relative[0]!r}"


def parent_of(path: str) -> str:
    """Return the parent's path; for the root, the root.

    >>> parent_of("/a/b"), parent_of("/a"), parent_of("/")
    ('/a', '/', '/')
    """
    return path[: path.rfind("/")] or "/"


def split(path: str) -> tuple[str, str]:
    """Return the parent's path and the znode's name.

    >>> split("/a/b"), split("/a"), split("/")
    (('/a', 'b'), ('/', 'a'), ('/', ''))
    """
    cut = path.rfind("/")
    return path[:cut] or "/", path[cut + 1 :]


def join(parent: str, name: str) -> str:
    """Return the path of the child `name`.

    >>> join("/", "a"), join("/a", "b")
    ('/a', '/a/b')
    """
    # Not an f-string: it would use the name of an enum's member, not its value.
    return parent + name if parent == "/" else parent + "/" + name


def is_within(path: str, root: str) -> bool:
    """Return whether `path` is `root` or one of its descendants.

    >>> is_within("/a/b", "/a"), is_within("/ab", "/a"), is_within("/a", "/")
    (True, False, True)
    """
    return f"{path}/".startswith(f"{root.rstrip('/')}/")


def with_sequence(path: str, creates: int) -> str | None:
    """Return the path of a sequential znode whose parent has had `creates` children; None if no number is left.

    >>> with_sequence("/q/n-", 7), with_sequence("/q/n-", OVERFLOW_SEQUENCE), with_sequence("/q/n-", MAX_SEQUENCE)
    ('/q/n-0000000007', '/q/n-2147483648', None)
    """
    number = creates if creates < OVERFLOW_SEQUENCE else creates + 1  # skip the number that marks an overflow
    if number > MAX_SEQUENCE:
        return None
    return path + str(number).zfill(SEQUENCE_DIGITS)


def parse_sequence(path: str) -> int | None:
    """Return the number at the end of a sequential znode's name; None if the name has no number.

    The result is never negative, because a minus sign cannot be told from a dash at the end of the name's prefix.

    >>> parse_sequence("/q/n-0000000007"), parse_sequence("/q/n")
    (7, None)
    """
    digits = path[-SEQUENCE_DIGITS:]
    if len(digits) == SEQUENCE_DIGITS and digits.isascii() and digits.isdecimal():
        return int(digits)
    return None
