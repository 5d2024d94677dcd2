"""Split a line into words. The result is that of `shlex.split`, which needs quadratic time for a long word."""

import re
from typing import Final

_PART: Final = re.compile(
    r"""
      (?P<blank>[ \t\r\n]+)
    | (?P<plain>[^ \t\r\n'"\\]+)
    | \\(?P<escaped>.)
    | '(?P<single>[^']*)'
    | "(?P<double>(?:[^"\\]+|\\.)*+)"
    | (?P<unfinished>.)
    """,
    re.VERBOSE | re.DOTALL,
)


def split_words(line: str) -> list[str]:
    """Return the words of a line without their quoting. Raises `ValueError` if a quotation or an escape has no end."""
    words: list[list[str]] = [[]]
    for part in _PART.finditer(line):
        match part.lastgroup:
            case "unfinished":
                raise ValueError("no escaped character" if part[0] == "\\" else "no closing quotation")
            case "blank":
                words.append([])
            case "double":
                words[-1].append(re.sub(r'\\(["\\])', r"\1", part["double"]))
            case _:
                words[-1].append(part["plain"] or part["escaped"] or part["single"])
    return ["".join(parts) for parts in words if parts]
