"""Declarations and docstrings, read from the source code.

Python discards the docstrings of attributes, and each version prints annotations differently. The source has neither
problem.
"""

import ast
import inspect
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cache
from importlib import import_module
from itertools import zip_longest

Function = ast.FunctionDef | ast.AsyncFunctionDef


@dataclass(slots=True)
class Declaration:
    """What a module or a class says about one name."""

    doc: str = ""

    definitions: list[Function | ast.ClassDef] = field(default_factory=list)
    """The `def` or `class` statements, including overloads and setters; empty for a variable."""

    annotation: ast.expr | None = None
    """Type of a variable. An attribute that stores an argument of the constructor has the argument's type."""

    value: ast.expr | None = None
    """Value of a variable or a type alias; None if only the constructor assigns it."""


@cache
def _parse(module: str) -> ast.Module:
    return ast.parse(inspect.getsource(import_module(module)))


@cache
def read_module(module: str) -> dict[str, Declaration]:
    """Return the top-level declarations of a module, in the order of the source."""
    return _read_block(_parse(module).body)


@cache
def _read_imports(module: str) -> dict[str, tuple[str, str]]:
    """Return the module and the original name of each name that `module` imports from coord's packages."""
    imports: dict[str, tuple[str, str]] = {}
    for node in ast.walk(_parse(module)):
        if isinstance(node, ast.ImportFrom) and node.module and node.module.startswith("coord"):
            imports |= {alias.asname or alias.name: (node.module, alias.name) for alias in node.names}
    return imports


def find_declaration(module: str, name: str) -> tuple[str, Declaration]:
    """Follow the imports of a name. Return its module and its declaration, which is empty for a foreign name."""
    while name not in read_module(module) and name in _read_imports(module):
        module, name = _read_imports(module)[name]
    return module, read_module(module).get(name, Declaration())


def find_class(kind: type) -> ast.ClassDef:
    """Return the `class` statement of a top-level class."""
    definition = read_module(kind.__module__)[kind.__name__].definitions[-1]
    assert isinstance(definition, ast.ClassDef)
    return definition


def read_class(kind: type) -> dict[str, Declaration]:
    """Return the members that a class itself declares, including the attributes that its constructor assigns."""
    return _read_block(find_class(kind).body)


def _read_block(block: list[ast.stmt]) -> dict[str, Declaration]:
    declarations: dict[str, Declaration] = {}
    for statement, doc in _with_docstrings(block):
        match statement:
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
                declaration = declarations.setdefault(name, Declaration())
                declaration.definitions.append(statement)
                declaration.doc = declaration.doc or ast.get_docstring(statement) or ""
                if isinstance(statement, ast.FunctionDef) and name == "__init__":
                    _read_constructor(statement, declarations)
            case ast.AnnAssign(ast.Name(name), annotation, value):
                declarations[name] = Declaration(doc, annotation=annotation, value=value)
            case ast.Assign([ast.Name(name)], value) | ast.TypeAlias(ast.Name(name), value=value):
                declarations[name] = Declaration(doc, value=value)
    return declarations


def _read_constructor(constructor: ast.FunctionDef, declarations: dict[str, Declaration]) -> None:
    """Add the attributes that a constructor assigns to `declarations`."""
    types = {argument.arg: argument.annotation for argument in (*constructor.args.args, *constructor.args.kwonlyargs)}
    for statement, doc in _with_docstrings(constructor.body):
        annotation: ast.expr | None
        match statement:
            case ast.AnnAssign(ast.Attribute(ast.Name("self"), name)):
                annotation = statement.annotation
            case ast.Assign([ast.Attribute(ast.Name("self"), name)], value):
                annotation = types.get(ast.unparse(value))
            case _:
                continue
        declaration = declarations.setdefault(name, Declaration())
        declaration.doc = declaration.doc or doc
        declaration.annotation = declaration.annotation or annotation


def _with_docstrings(block: list[ast.stmt]) -> Iterator[tuple[ast.stmt, str]]:
    """Yield each statement with the docstring below it, or with ""."""
    for statement, following in zip_longest(block, block[1:]):
        match following:
            case ast.Expr(ast.Constant(str(doc))):
                yield statement, inspect.cleandoc(doc)
            case _:
                yield statement, ""
