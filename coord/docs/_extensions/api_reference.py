"""The site's reference of the Python API. The directive `api` takes full names, one per line, and shows their entries.

The committed pages have a summary of each of the `API_PARTS`. On the site, this directive replaces the summary.

The build warns if

- a name that one of `PACKAGES` exports, or a pytest fixture, is on no page;
- a documented name or one of its public members has no docstring;
- a docstring does not name one of its arguments in backticks.

The class docstring explains the arguments of the constructor. It may also explain an attribute, in place of the
attribute's own docstring.
"""

import ast
import re
import textwrap
from collections.abc import Container, Iterator
from importlib import import_module
from itertools import groupby
from typing import Final

from docutils import nodes
from sphinx import addnodes
from sphinx.application import Sphinx
from sphinx.environment import BuildEnvironment
from sphinx.util import logging
from sphinx.util.docutils import SphinxDirective

from coord.docs._extensions.api_entries import Entry, read_entry
from coord.docs._extensions.api_parts import API_PARTS
from coord.docs._extensions.public_api import FIXTURES, NAMES_SUFFICE, PACKAGES, exported

SUMMARY: Final = re.compile(r"<!-- generated: (?P<part>api [\w ]+) -->.*?<!-- end -->", re.DOTALL)

log = logging.getLogger(__name__)


def replace_summaries(_app: Sphinx, _page: str, source: list[str]) -> None:
    """Replace each summary in the text of a page by an `api` directive."""

    def directive(summary: re.Match[str]) -> str:
        text = f"```{{eval-rst}}\n.. api::\n\n   {' '.join(API_PARTS[summary['part']])}\n```"
        return text + "\n" * (summary[0].count("\n") - text.count("\n"))  # warnings keep their line numbers

    source[0] = SUMMARY.sub(directive, source[0])


class Api(SphinxDirective):  # type: ignore[misc]  # mypy does not read Sphinx
    """The directive `api`."""

    has_content = True

    def run(self) -> list[nodes.Node]:
        """Document the names, and warn of their defects."""
        entries = [read_entry(name) for name in " ".join(self.content).split()]
        for entry in entries:
            for defect in defects_of(entry, entry.name):
                log.warning(defect, location=self.get_location())
        return list(self.parse_text_to_nodes("\n\n".join(map(format_entry, entries))))


def defects_of(entry: Entry, name: str) -> Iterator[str]:
    """Yield what is missing from the docstrings of an entry and of its members. `name` is the entry's full name."""
    if not entry.doc:
        yield f"{name} has no docstring"
    else:
        documented_fields = {member.name for member in entry.members if member.kind == "attribute" and member.doc}
        for argument in dict.fromkeys(argument for signature in entry.signatures for argument in signature.names):
            if argument not in documented_fields and f"`{argument}`" not in entry.doc:
                yield f"the docstring of {name} does not explain the argument `{argument}`"

    if name.rpartition(".")[2] not in NAMES_SUFFICE:
        for member in entry.members:
            if member.kind != "attribute" or f"`{member.name}`" not in entry.doc:
                yield from defects_of(member, f"{name}.{member.name}")


def format_entry(entry: Entry) -> str:
    """Return the reStructuredText of an entry and its members."""
    if entry.kind == "module":
        return f".. py:module:: {entry.name}\n\n{as_rst(entry.doc)}"

    module, _, name = entry.name.rpartition(".")
    name += entry.type_parameters
    lines = [signature.format(name) for signature in entry.signatures] or [name]
    if any(signature.is_async for signature in entry.signatures):
        lines.append(":async:")
    options = {"module": module, "type": entry.annotation, "value": entry.value}
    lines += [f":{option}: {text}" for option, text in options.items() if text]

    paragraphs = ["\n".join(lines)]
    if entry.kind == "exception":
        paragraphs.append("Bases: " + ", ".join(f":py:exc:`~.{base}`" for base in entry.bases))
    paragraphs.append(as_rst(entry.doc))
    paragraphs += [format_entry(member) for member in entry.members if member.doc or member.value]
    return f".. py:{entry.kind}:: " + textwrap.indent("\n\n".join(paragraphs), " " * 3).lstrip()


def missing_from(documented: Container[str]) -> list[str]:
    """Return the public names that are not among the full names in `documented`."""
    fixtures = [name for name in vars(import_module(FIXTURES)) if name.startswith("coord_")]
    missing = [f"{FIXTURES}.{name}" for name in fixtures if f"{FIXTURES}.{name}" not in documented]
    for package in PACKAGES:
        for name in exported(package):
            # A class for threads is documented by its async class.
            if name not in documented and name.replace(".sync.", ".") not in documented:
                missing.append(name)
    return missing


def warn_of_missing_names(_: Sphinx, environment: BuildEnvironment) -> None:
    """Warn of each public name that is on no page."""
    for name in missing_from(environment.domains.python_domain.objects):
        log.warning("%s is public, but not in the reference: add it to `API_PARTS`", name)


def as_rst(doc: str) -> str:
    """Convert a docstring, in which an indented paragraph is a block of code or a table, to reStructuredText."""
    parts = []
    for is_block, paragraphs in groupby(doc.split("\n\n"), lambda paragraph: paragraph.startswith(" " * 4)):
        text = "\n\n".join(paragraphs)
        if is_block:
            try:
                ast.parse(textwrap.dedent(text))
            except SyntaxError:
                parts.append(f".. code-block:: text\n\n{text}")
            else:
                parts.append(f".. code-block:: python\n\n{text}")
        else:
            text = text.replace("; see the module docstring", "")  # the page shows that docstring above the class
            text = re.sub(r"^(Expiry|Fairness|Lost replies|Session expiry):", r"\n\1:", text, flags=re.MULTILINE)
            parts.append(re.sub(r"(`[^`]+`)(\w?)", lambda found: found[1] + (found[2] and rf"\ {found[2]}"), text))
    return "\n\n".join(parts)


def link_types(_: Sphinx, tree: nodes.document) -> None:
    """Let the types in signatures, which have no module names, link to the classes of all packages."""
    for signature in tree.findall(addnodes.desc_signature):
        for reference in signature.findall(addnodes.pending_xref):
            if reference["reftarget"][0].isupper():
                reference["refspecific"] = True
            else:  # `type[V]` or `list[str]` must not link to a member with that name
                reference["reftarget"] = f"builtins.{reference['reftarget']}"


def setup(app: Sphinx) -> dict[str, bool]:
    """Register the extension."""
    app.add_directive("api", Api)
    app.connect("source-read", replace_summaries)
    app.connect("doctree-read", link_types)
    app.connect("env-check-consistency", warn_of_missing_names)
    return {"parallel_read_safe": True}
