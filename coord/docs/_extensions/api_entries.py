"""The entries of the API reference. The site shows them in full, and the committed pages show their first sentences.

This module does not need Sphinx.
"""

import ast
import inspect
import pkgutil
from dataclasses import dataclass, replace
from enum import Enum
from typing import Final, Literal, get_origin

from coord.docs._extensions.declarations import (
    Declaration,
    Function,
    find_class,
    find_declaration,
    read_class,
    read_module,
)
from coord.docs._extensions.public_api import FIXTURES, INTERNAL, PACKAGES, exported, has_public_constructor
from coord.docs._extensions.signatures import (
    Signature,
    decorators_of,
    format_type,
    format_type_parameters,
    format_value,
    format_variable,
    read_signatures,
)

MAX_VALUE_LENGTH: Final = 80
"""A constant with a longer value, such as an SQL statement, is shown without its value."""

Kind = Literal[
    "module", "function", "data", "class", "exception", "method", "classmethod", "staticmethod", "property", "attribute"
]
"""The names are those of Sphinx's directives."""


@dataclass(frozen=True, slots=True)
class Entry:
    """A public name, or a member of a public class."""

    kind: Kind

    name: str
    """The full name, or for a member the short name."""

    doc: str

    signatures: tuple[Signature, ...] = ()
    """One for each overload; empty if users do not call the object."""

    annotation: str = ""
    """Type of a property or a variable, if the source has it."""

    value: str = ""
    """Value of a constant, or default of a field."""

    type_parameters: str = ""
    """The type parameters of a generic class, in brackets."""

    bases: tuple[str, ...] = ()
    members: tuple[Entry, ...] = ()

    inherited_from: str | None = None
    """The public base class that also has this member in its entry."""


def read_entry(name: str) -> Entry:
    """Return the entry of the object with this full name."""
    value = pkgutil.resolve_name(name)
    if inspect.ismodule(value):
        return Entry("module", name, inspect.getdoc(value) or "")
    if inspect.isclass(value):
        return _read_class_entry(name, value)
    if not callable(value) or get_origin(value) is not None:  # some type aliases are callable
        return _read_constant(name)

    declaration = read_module(value.__module__)[value.__name__]
    if name.startswith(FIXTURES):  # pytest passes the arguments of a fixture
        return Entry("function", name, declaration.doc)
    return Entry("function", name, declaration.doc, read_signatures(declaration, value.__module__))


def _read_constant(name: str) -> Entry:
    """Return the entry of a constant or a type alias."""
    package, _, short = name.rpartition(".")
    module, declaration = find_declaration(package, short)
    is_alias = not short.isupper()
    value = format_type(declaration.value, module) if is_alias else format_value(declaration.value, module)
    return Entry("data", name, declaration.doc, value=value if is_alias or len(value) <= MAX_VALUE_LENGTH else "...")


def _read_class_entry(name: str, kind: type) -> Entry:
    doc = ast.get_docstring(find_class(kind)) or ""  # not `__doc__`: named tuples and data classes invent one
    members = _read_members(kind)
    if issubclass(kind, BaseException):
        return Entry("exception", name, doc, bases=_name_bases(kind), members=members)

    if not has_public_constructor(kind):
        signatures: tuple[Signature, ...] = ()
    elif constructor := read_class(kind).get("__init__"):
        signatures = tuple(Signature(call.parameters) for call in read_signatures(constructor, kind.__module__))
        doc = f"{doc}\n\n{constructor.doc}".strip()
    else:
        fields = [member for member in members if member.kind == "attribute"]
        signatures = (Signature(tuple(format_variable(field.name, field.annotation, field.value) for field in fields)),)
    parameters = format_type_parameters(find_class(kind))
    return Entry("class", name, doc, signatures, type_parameters=parameters, bases=_name_bases(kind), members=members)


def _is_exported(kind: type) -> bool:
    return any(kind is value for package in PACKAGES for value in exported(package).values())


def _name_bases(kind: type) -> tuple[str, ...]:
    """Return the bases that matter to users. A private base is replaced by its own bases."""
    names: list[str] = []
    for base in kind.__bases__:
        if base is tuple:
            names.append("NamedTuple")
        elif base.__module__.startswith("coord") and not _is_exported(base):
            names += _name_bases(base)
        elif base.__name__ not in ("object", "Generic", "ABC"):
            names.append(base.__name__)
    return tuple(dict.fromkeys(names))


def _read_members(kind: type) -> tuple[Entry, ...]:
    """Return the public members in the order of the source. An exception lists only what it adds to its bases."""
    is_error = issubclass(kind, BaseException)
    members = {}
    for owner in [kind] if is_error else reversed(kind.__mro__):
        if owner is not kind and not owner.__module__.startswith("coord"):
            continue
        inherited_from = owner.__name__ if owner is not kind and _is_exported(owner) else None
        for name, declaration in read_class(owner).items():
            is_public = not name.startswith("_") and name not in INTERNAL.get(owner.__name__, ())
            if is_public and not (is_error and hasattr(kind.__bases__[0], name)):
                members[name] = replace(_read_member(name, declaration, owner), inherited_from=inherited_from)
    return tuple(members.values())


def _read_member(name: str, declaration: Declaration, owner: type) -> Entry:
    module = owner.__module__
    if issubclass(owner, Enum) and name in owner.__members__:
        return Entry("attribute", name, declaration.doc, value=repr(owner[name].value))
    if not declaration.definitions:
        annotation = format_type(declaration.annotation, module)
        value = format_value(declaration.value, module)
        return Entry("attribute", name, declaration.doc, annotation=annotation, value=value)

    function = declaration.definitions[0]
    assert isinstance(function, Function), f"the reference cannot show the nested class {name}"
    decorators = decorators_of(function)
    if "property" in decorators or "cached_property" in decorators:
        return Entry("property", name, declaration.doc, annotation=format_type(function.returns, module))

    signatures = read_signatures(declaration, module)
    for kind in "classmethod", "staticmethod":
        if kind in decorators:
            return Entry(kind, name, declaration.doc, signatures)
    return Entry("method", name, declaration.doc, signatures)
