"""The summary of the Python API: each entry's signature and first sentence, laid out like a stub file."""

import re
import textwrap
from collections.abc import Iterable, Iterator
from typing import Final

from coord.docs._extensions.api_entries import Entry, read_entry
from coord.docs._extensions.signatures import Signature, format_variable
from tests.docs.reference.markdown import listing

WIDTH: Final = 100
"""GitHub shows a code block of this width without a scroll bar."""

INDENT: Final = " " * 4

LANGUAGE: Final = "pyi"
"""Language of the blocks. The tests run each `python` block as an example."""


def summaries(names: Iterable[str]) -> Iterator[str]:
    """Yield the docstring of each module among `names`, and then the other names in one block for each module."""
    blocks: dict[str, list[str]] = {}
    for entry in map(read_entry, names):
        if entry.kind == "module":
            yield from format_module_doc(entry.doc)
        else:
            module, _, name = entry.name.rpartition(".")
            blocks.setdefault(module, []).append(format_entry(entry, name, WIDTH))

    for module, declarations in blocks.items():
        yield "\n\n".join([f"```{LANGUAGE}\n# Module {module}", *declarations]) + "\n```"


def format_module_doc(doc: str) -> Iterator[str]:
    """Yield a module's docstring as Markdown, in which each indented example or table is a listing."""
    for number, part in enumerate(re.split(r"\n\n((?: {4}[^\n]*\n|\n)+)", f"{doc}\n")):
        yield listing(textwrap.dedent(part).rstrip()) if number % 2 else part.rstrip()


def first_sentence(doc: str) -> str:
    r"""Return the first sentence of a docstring on one line.

    >>> first_sentence("Call `a. b`, e.g. for\n0.5 s. Then stop."), first_sentence("Like this:\n\n    example")
    ('Call `a. b`, e.g. for 0.5 s.', 'Like this:')
    """
    paragraph = " ".join(doc.partition("\n\n")[0].split())
    sentence = re.match(r"(?:`[^`]*`|e\.g\.|i\.e\.|[^`])*?\.(?= |$)", paragraph)
    return sentence[0] if sentence else paragraph


def format_entry(entry: Entry, name: str, width: int) -> str:
    """Return the declaration of an entry, in lines of at most `width` characters where possible."""
    if entry.kind in ("class", "exception"):
        return format_class(entry, name, width)
    if entry.kind in ("data", "attribute"):
        return "\n".join([format_variable(name, entry.annotation, entry.value), *format_doc(entry, width)])

    decorators = [f"@{entry.kind}"] if entry.kind in ("property", "classmethod", "staticmethod") else []
    if entry.kind == "function" and not entry.signatures:
        decorators = ["@pytest.fixture"]
    receiver = {"method": ("self",), "property": ("self",), "classmethod": ("cls",)}.get(entry.kind, ())

    lines = []
    for signature in entry.signatures or [Signature(result=entry.annotation)]:
        if lines:
            lines[-1] += " ..."
        if len(entry.signatures) > 1:
            lines.append("@overload")
        lines += [*decorators, format_function(name, receiver, signature, width)]
    return "\n".join(lines + [INDENT + line for line in format_doc(entry, width - len(INDENT))])


def format_class(entry: Entry, name: str, width: int) -> str:
    """Return the declaration of a class. It only names the members that a public base declares."""
    width -= len(INDENT)
    body = ["\n".join(format_doc(entry, width))]

    comments = []
    for base in dict.fromkeys(member.inherited_from for member in entry.members if member.inherited_from):
        names = ", ".join(member.name for member in entry.members if member.inherited_from == base)
        comments += textwrap.wrap(f"From {base}: {names}", width, initial_indent="# ", subsequent_indent="#     ")
    body.append("\n".join(comments))

    if "NamedTuple" not in entry.bases:  # its fields are the parameters
        body += [format_function("__init__", ("self",), signature, width) + " ..." for signature in entry.signatures]

    members = [member for member in entry.members if not member.inherited_from]
    attributes = [format_entry(member, member.name, width) for member in members if member.kind == "attribute"]
    body.append("\n".join(attributes))
    body += [format_entry(member, member.name, width) for member in members if member.kind != "attribute"]

    bases = f"({', '.join(entry.bases)})" if entry.bases else ""
    return f"class {name}{entry.type_parameters}{bases}:\n" + textwrap.indent("\n\n".join(filter(None, body)), INDENT)


def format_function(name: str, receiver: tuple[str, ...], signature: Signature, width: int) -> str:
    """Return a `def` line. If the line is too long, each parameter gets a line of its own."""
    head = f"async def {name}" if signature.is_async else f"def {name}"
    parameters = (*receiver, *signature.parameters)
    line = signature._replace(parameters=parameters).format(head) + ":"
    if len(line) <= width:
        return line
    broken = "\n" + "".join(f"{INDENT}{parameter},\n" for parameter in parameters)
    return signature._replace(parameters=(broken,)).format(head) + ":"


def format_doc(entry: Entry, width: int) -> list[str]:
    """Return the lines of a docstring with the entry's first sentence; none if the class explains the entry."""
    if not entry.doc:
        return []
    return textwrap.wrap(f'"""{first_sentence(entry.doc)}"""', width, break_long_words=False, break_on_hyphens=False)
