"""Signatures as the reference shows them: the source's annotations, with private aliases and constants resolved."""

import ast
from collections.abc import Iterator
from copy import deepcopy
from enum import Enum
from importlib import import_module
from operator import attrgetter
from typing import Final, NamedTuple

from coord.docs._extensions.api_parts import API_PARTS
from coord.docs._extensions.declarations import Declaration, Function, find_declaration

DOCUMENTED: Final = {name.rpartition(".")[2] for names in API_PARTS.values() for name in names}
"""The short names that have an entry in the reference."""

SCOPE_DECORATORS: Final = {
    "contextmanager": "AbstractContextManager",
    "asynccontextmanager": "AbstractAsyncContextManager",
    "scope_function": "AbstractAsyncContextManager",
}
"""The type that a generator returns to its caller, by the generator's decorator."""


class Signature(NamedTuple):
    """One way to call a function or a class."""

    parameters: tuple[str, ...] = ()
    """Each parameter with its type and default, and the separators `/` and `*`. Leaves out `self` and `cls`."""

    result: str = ""
    is_async: bool = False

    type_parameters: str = ""
    """The type parameters of a generic function, in brackets."""

    @property
    def names(self) -> list[str]:
        """Names of the parameters."""
        names = [parameter.partition(":")[0].partition(" =")[0].strip("*/") for parameter in self.parameters]
        return [name for name in names if name]

    def format(self, name: str) -> str:
        """Return the signature on one line, after `name`."""
        result = f" -> {self.result}" if self.result else ""
        return f"{name}{self.type_parameters}({', '.join(self.parameters)}){result}"


def decorators_of(function: Function) -> list[str]:
    """Return the names of a function's decorators, without their modules."""
    return [ast.unparse(decorator).partition("(")[0].rpartition(".")[2] for decorator in function.decorator_list]


def read_signatures(declaration: Declaration, module: str) -> tuple[Signature, ...]:
    """Return the signatures that the callers of a function in `module` see: one for each overload."""
    functions = [definition for definition in declaration.definitions if isinstance(definition, Function)]
    *overloads, implementation = functions
    defaults = _read_defaults(implementation.args)
    return tuple(_read_signature(function, defaults, module) for function in overloads or functions)


def _read_defaults(arguments: ast.arguments) -> dict[str, ast.expr]:
    """Return the default of each parameter that has one."""
    positional = zip(reversed(arguments.posonlyargs + arguments.args), reversed(arguments.defaults), strict=False)
    keywords = zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True)
    return {argument.arg: default for argument, default in (*positional, *keywords) if default}


def _read_signature(function: Function, real_defaults: dict[str, ast.expr], module: str) -> Signature:
    """Return one signature. An overload writes its defaults as `...`, so the implementation supplies them."""
    defaults = {name: real_defaults.get(name, default) for name, default in _read_defaults(function.args).items()}
    parameters = tuple(_format_parameters(function.args, defaults, module))
    type_parameters = format_type_parameters(function)
    result = format_type(function.returns, module)
    for decorator in decorators_of(function):
        if decorator in SCOPE_DECORATORS:
            generator = ast.parse(result, mode="eval").body
            assert isinstance(generator, ast.Subscript)
            yielded = generator.slice.elts[0] if isinstance(generator.slice, ast.Tuple) else generator.slice
            scope = f"{SCOPE_DECORATORS[decorator]}[{ast.unparse(yielded)}]"
            return Signature(parameters, scope, type_parameters=type_parameters)
    return Signature(parameters, result, isinstance(function, ast.AsyncFunctionDef), type_parameters)


def format_type_parameters(definition: Function | ast.ClassDef) -> str:
    """Return the type parameters of a function or a class, in brackets; "" if it has none."""
    return f"[{', '.join(map(ast.unparse, definition.type_params))}]" if definition.type_params else ""


def _format_parameters(arguments: ast.arguments, defaults: dict[str, ast.expr], module: str) -> Iterator[str]:
    def format_argument(argument: ast.arg) -> str:
        annotation = format_type(argument.annotation, module)
        return format_variable(argument.arg, annotation, format_value(defaults.get(argument.arg), module))

    for argument in arguments.posonlyargs + arguments.args:
        if argument.arg not in ("self", "cls"):
            yield format_argument(argument)
            if argument in arguments.posonlyargs[-1:]:
                yield "/"

    if arguments.vararg:
        yield f"*{format_argument(arguments.vararg)}"
    elif arguments.kwonlyargs:
        yield "*"
    yield from map(format_argument, arguments.kwonlyargs)
    if arguments.kwarg:
        yield f"**{format_argument(arguments.kwarg)}"


def format_variable(name: str, annotation: str, value: str) -> str:
    """Return `name: annotation = value`, without the parts that are empty."""
    return name + (f": {annotation}" if annotation else "") + (f" = {value}" if value else "")


def format_type(annotation: ast.expr | None, module: str) -> str:
    """Return an annotation of `module` in terms that users can look up; "" for None."""
    if annotation is None or ast.unparse(annotation) == "Final":
        return ""
    return ast.unparse(_TypeExpander(module).expand(annotation))


class _TypeExpander(ast.NodeTransformer):
    """Removes the quotes of forward references, and expands the type aliases that the reference does not show."""

    def __init__(self, module: str) -> None:
        self._module = module

    def expand(self, annotation: ast.expr) -> ast.expr:
        expanded: ast.expr = self.visit(deepcopy(annotation))
        return expanded

    def visit_Constant(self, node: ast.Constant) -> ast.expr:
        return self.expand(ast.parse(node.value, mode="eval").body) if isinstance(node.value, str) else node

    def visit_Name(self, node: ast.Name) -> ast.expr:
        home, declaration = find_declaration(self._module, node.id)
        if isinstance(declaration.value, ast.Subscript | ast.BinOp) and node.id not in DOCUMENTED:
            return _TypeExpander(home).expand(declaration.value)
        return node

    def visit_Subscript(self, node: ast.Subscript) -> ast.expr:
        match node:
            case ast.Subscript(ast.Name("Literal")):
                return node
            case ast.Subscript(ast.Name("Annotated"), ast.Tuple([inner, *_])) | ast.Subscript(ast.Name("Final"), inner):
                return self.expand(inner)
        return ast.Subscript(node.value, self.expand(node.slice))


def format_value(value: ast.expr | None, module: str) -> str:
    """Return an expression of `module`; "" for None. A name becomes its value, or `...` if that is no literal."""
    if value is None:
        return ""
    text = ast.unparse(value)
    if not isinstance(value, ast.Name | ast.Attribute):
        return text

    constant = attrgetter(text)(import_module(module))
    if isinstance(constant, Enum):
        return text
    return repr(constant) if isinstance(constant, int | float | str | bytes) else "..."
