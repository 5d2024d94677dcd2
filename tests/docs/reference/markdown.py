"""Markdown from help texts and docstrings."""

import inspect
import re
from collections.abc import Iterable, Sequence

from coord.docs._extensions.declarations import read_class, read_module


def prose(text: str) -> str:
    r"""Return plain text as one line of Markdown. Options are set as code, and existing code spans stay.

    >>> print(prose("Use --all,\n or * as in `ls *`."))
    Use `--all`, or \* as in `ls *`.
    """
    pieces = re.split(r"(`[^`]*`)", " ".join(text.split()))
    for number in range(0, len(pieces), 2):
        escaped = re.sub(r"[*<\[\\]", r"\\\g<0>", pieces[number])
        pieces[number] = re.sub(r"(?<![\w-])--[a-z][a-z-]*|\bCOORD_[A-Z_]+(?:=[\w:]+)?", r"`\g<0>`", escaped)
    return "".join(pieces)


def paragraphs(docstring: str | None) -> list[str]:
    """Return the paragraphs of a docstring. A paragraph that click does not wrap becomes a listing."""
    return [
        listing(inspect.cleandoc(text.removeprefix("\b")))
        if text.startswith("\b")
        else "\n".join(map(prose, re.split(r"\n(?=- )", text)))
        for text in inspect.cleandoc(docstring or "").split("\n\n")
    ]


def listing(text: str) -> str:
    return f"```text\n{text}\n```"


def link(name: str) -> str:
    """Return a link to the heading `name` of the same page."""
    anchor = re.sub(r"[^\w -]", "", name).lower().replace(" ", "-")
    return f"[`{name}`](#{anchor})"


def table(head: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    """Return a table without the columns that are empty; "" if it has no rows."""
    cells = [[str(cell).replace("|", r"\|") for cell in row] for row in rows]
    used = [column for column in range(len(head)) if any(row[column] for row in cells)]
    lines = [head, ["---"] * len(head), *cells] if cells else []
    return "\n".join(f"| {' | '.join(line[column] for column in used)} |" for line in lines)


def docstrings(kind: type) -> dict[str, str]:
    """Return the docstrings of a class's attributes by name, and the class's own docstring under the name ""."""
    attributes = {
        name: member.doc for name, member in read_class(kind).items() if member.doc and not member.definitions
    }
    return {"": read_module(kind.__module__)[kind.__name__].doc, **attributes}
