"""The reference of the Python API. The directive `api` takes full names, one per line, and documents them with autodoc.

A class is documented with all its public members. A module is documented by its docstring alone. With the option
`:errors:`, a package stands for all exceptions that it exports.

The build warns if

- a name that one of `PACKAGES` exports, or a pytest fixture, is on no page;
- a documented name or one of its public members has no docstring;
- a docstring does not name one of its arguments in backticks.

The class docstring explains the arguments of the constructor. It may also explain an attribute, in place of the
attribute's own docstring.
"""

import ast
import inspect
import pkgutil
import re
import textwrap
from collections.abc import Container, Iterator
from functools import cached_property
from importlib import import_module
from itertools import groupby
from typing import Any, Final, get_origin

from docutils import nodes
from docutils.parsers.rst import directives
from sphinx import addnodes
from sphinx.application import Sphinx
from sphinx.environment import BuildEnvironment
from sphinx.pycode import ModuleAnalyzer
from sphinx.util import logging
from sphinx.util.docutils import SphinxDirective

from coord.docs._extensions.public_api import FIXTURES, INTERNAL, NAMES_SUFFICE, PACKAGES, has_public_constructor

WITH_CONSTANTS: Final = (
    "coord_protocol.records",
    "coord_client._operations.transaction",
    "coord.admin.history.results",
)
"""Modules that assign the constants and type aliases that the packages export."""

OPAQUE_DEFAULT: Final = re.compile(r"= (Ellipsis|<.*?>|\(<.*?>\))(?=, [\w*]|\)$)")
"""A default whose `repr` is no Python, such as a function. Sphinx cannot lay out a signature with it."""

log = logging.getLogger(__name__)


def attribute_doc(module: str, owner: str, name: str) -> str:
    """Return the docstring below an assignment. `owner` is the name of the class, or "" for a constant."""
    return "\n".join(ModuleAnalyzer.for_module(module).find_attr_docs().get((owner, name), ())).strip()


def constant_doc(name: str) -> str:
    """Return the docstring of a constant or type alias, which its package may have imported from `WITH_CONSTANTS`."""
    package, _, short = name.rpartition(".")
    return next(filter(None, (attribute_doc(module, "", short) for module in (package, *WITH_CONSTANTS))), "")


def members_of(kind: type) -> dict[str, type]:
    """Return the public members of a class in the order of the source, each with the class that defines it.

    An exception lists only what it adds to its bases.
    """
    is_error = issubclass(kind, BaseException)
    members = {}
    for base in [kind] if is_error else reversed(kind.__mro__):
        if base is not kind and not base.__module__.startswith("coord"):
            continue
        analyzer = ModuleAnalyzer.for_module(base.__module__)
        analyzer.analyze()
        for entry in sorted(analyzer.tagorder, key=analyzer.tagorder.__getitem__):
            owner, _, name = entry.rpartition(".")
            is_public = not name.startswith("_") and name not in INTERNAL.get(owner, ())
            if owner == base.__name__ and is_public and not (is_error and hasattr(kind.__bases__[0], name)):
                members[name] = base
    return members


def mentions(doc: str, name: str) -> bool:
    """Whether a docstring has `name` in backticks."""
    return f"`{name}`" in doc


def arguments_of(function: Any) -> list[str]:
    """Return the names of a function's arguments."""
    return [name for name in inspect.signature(function).parameters if name not in ("self", "cls")]


def function_defects(name: str, function: Any) -> Iterator[str]:
    """Yield what is missing from the docstring of a function or a property."""
    if not function.__doc__:
        yield f"{name} has no docstring"
    elif callable(function):
        for argument in arguments_of(function):
            if not mentions(function.__doc__, argument):
                yield f"the docstring of {name} does not explain the argument `{argument}`"


def class_defects(name: str, kind: type) -> Iterator[str]:
    """Yield what is missing from the docstrings of a class and of its members."""
    # Not `__doc__`: named tuples and data classes invent one.
    declaration = ast.parse(textwrap.dedent(inspect.getsource(kind))).body[0]
    assert isinstance(declaration, ast.ClassDef)
    doc = ast.get_docstring(declaration) or ""
    if not doc:
        yield f"{name} has no docstring"
    members = members_of(kind)
    if has_public_constructor(kind):
        doc += vars(kind).get("__init__", lambda: None).__doc__ or ""
        fields = inspect.get_annotations(kind)
        for argument in arguments_of(kind):
            if argument not in fields and not mentions(doc, argument):
                yield f"the docstring of {name} does not explain the argument `{argument}`"
    for member, owner in () if kind.__name__ in NAMES_SUFFICE else members.items():
        if directive_for(owner, member) != "autoattribute":
            yield from function_defects(f"{name}.{member}", getattr(owner, member))
        elif not attribute_doc(owner.__module__, owner.__name__, member) and not mentions(doc, member):
            yield f"{name}.{member} has no docstring"


def directive_for(owner: type, member: str) -> str:
    """Return the autodoc directive for a member of a class."""
    value = vars(owner).get(member)
    if isinstance(value, property | cached_property):
        return "autoproperty"
    return (
        "automethod" if inspect.isfunction(value) or isinstance(value, classmethod | staticmethod) else "autoattribute"
    )


def is_function(value: object) -> bool:
    """Whether a value that is no class is a function. Some type aliases are callable too."""
    return callable(value) and get_origin(value) is None


def defects_of(name: str) -> list[str]:
    """Return what is missing from the documentation of the object with this full name."""
    value = pkgutil.resolve_name(name)
    if inspect.isclass(value):
        return list(class_defects(name, value))
    if is_function(value) or inspect.ismodule(value):
        is_fixture = name.startswith(FIXTURES)  # pytest passes the arguments of a fixture
        return [] if is_fixture and value.__doc__ else list(function_defects(name, value))
    return [] if constant_doc(name) else [f"{name} has no docstring"]


def source_for(name: str) -> Iterator[str]:
    """Yield the reStructuredText that documents the object with this full name."""
    value = pkgutil.resolve_name(name)
    module, _, short = name.rpartition(".")
    if inspect.ismodule(value):
        yield f".. automodule:: {name}"
    elif not inspect.isclass(value) and is_function(value):
        yield f".. autofunction:: {name}"
    elif not inspect.isclass(value):
        yield f".. py:data:: {short}\n   :module: {module}"
        yield textwrap.indent(as_rst(constant_doc(name)), " " * 3)
    else:
        yield f".. autoclass:: {name}" + ("\n   :show-inheritance:" if issubclass(value, BaseException) else "")
        for member, owner in members_of(value).items():
            directive = directive_for(owner, member)
            if directive != "autoattribute":
                yield f"   .. {directive}:: {module}::{short}.{member}"
            elif doc := attribute_doc(owner.__module__, owner.__name__, member):
                # autodoc does not find the attributes of instances through a subclass or a package.
                yield f"   .. py:attribute:: {member}"
                yield textwrap.indent(as_rst(doc), " " * 6)


def exported(package: str) -> dict[str, Any]:
    """Return the objects that a package exports, by their full names."""
    module = import_module(package)
    return {f"{package}.{name}": getattr(module, name) for name in module.__all__ if not name.startswith("_")}


class Api(SphinxDirective):  # type: ignore[misc]  # mypy does not read Sphinx
    """The directive `api`."""

    has_content = True
    option_spec = {"errors": directives.flag}  # noqa: RUF012 (declared by docutils)

    def run(self) -> list[nodes.Node]:
        """Document the names, and warn of their defects."""
        names = " ".join(self.content).split()
        if "errors" in self.options:
            exports = [export for package in names for export in exported(package).items()]
            classes = [(name, value) for name, value in exports if inspect.isclass(value)]
            names = [name for name, kind in classes if issubclass(kind, BaseException)]
        for name in names:
            for defect in defects_of(name):
                log.warning(defect, location=self.get_location())
        return list(self.parse_text_to_nodes("\n\n".join(part for name in names for part in source_for(name))))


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
        log.warning("%s is public, but not in the reference: add it to an `api` directive", name)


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


def convert_docstring(_app: Sphinx, _what: str, _name: str, _value: Any, _options: Any, lines: list[str]) -> None:
    """Apply `as_rst` to a docstring that autodoc has read."""
    lines[:] = as_rst("\n".join(lines)).split("\n")


def correct_signature(
    _app: Sphinx, what: str, name: str, value: Any, _options: Any, arguments: str | None, result: str | None
) -> tuple[str | None, str | None] | None:
    """Leave out what users do not pass or cannot read. Show that a decorated generator returns a context manager."""
    if not arguments:
        return None
    if name.startswith(FIXTURES) or (what in ("class", "exception") and not has_public_constructor(value)):
        return "", None
    arguments = OPAQUE_DEFAULT.sub("= ...", arguments)
    function = inspect.unwrap(value) if callable(value) else value
    if result and function is not value:
        if inspect.isasyncgenfunction(function):
            return arguments, "~contextlib.AbstractAsyncContextManager" + result[result.index("[") :]
        if inspect.isgeneratorfunction(function):
            return arguments, "~contextlib.AbstractContextManager" + result[result.index("[") :]
    return arguments, result


def qualify_builtin_type(_: Sphinx, tree: nodes.document) -> None:
    """Keep Sphinx from linking the annotation `type[V]` to an attribute with the name `type`."""
    for reference in tree.findall(addnodes.pending_xref):
        if reference["reftarget"] == "type":
            reference["reftarget"] = "builtins.type"


def setup(app: Sphinx) -> dict[str, bool]:
    """Register the extension."""
    app.setup_extension("sphinx.ext.autodoc")
    app.add_directive("api", Api)
    app.connect("autodoc-process-docstring", convert_docstring)
    app.connect("autodoc-process-signature", correct_signature)
    app.connect("doctree-read", qualify_builtin_type)
    app.connect("env-check-consistency", warn_of_missing_names)
    return {"parallel_read_safe": True}
