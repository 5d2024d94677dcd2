"""Project rules that no linter checks."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent

MAX_FUNCTION_LINES = 80


def files(pattern: str) -> Iterator[Path]:
    """Yield the project's files whose names match the pattern."""
    yield from filter(Path.is_file, ROOT.glob(pattern))
    for directory in ("client", "coord", "examples", "tests"):
        for path in (ROOT / directory).rglob(pattern):
            if path.is_file() and not {"__pycache__", "_build"} & set(path.parts):
                yield path


def name_of(path: Path) -> str:
    return str(path.relative_to(ROOT))


@pytest.fixture(scope="module")
def trees() -> dict[str, ast.Module]:
    return {name_of(path): ast.parse(path.read_text(encoding="utf-8")) for path in files("*.py")}


@pytest.mark.ci
def test_no_function_is_too_long(trees: dict[str, ast.Module]) -> None:
    long = [
        f"{name}:{node.lineno} {node.name}"
        for name, tree in trees.items()
        for node in ast.walk(tree)
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        and (node.end_lineno or 0) - node.lineno >= MAX_FUNCTION_LINES
    ]
    assert long == []


@pytest.mark.ci
def test_every_module_has_a_docstring(trees: dict[str, ast.Module]) -> None:
    silent = [name for name, tree in trees.items() if tree.body and ast.get_docstring(tree) is None]
    assert silent == []


CORE = ("coord/frontend/", "coord/replica/")
"""The packages that must not know their features."""

MAY_NAME_FEATURES = ("coord/frontend/operations.py", "coord/replica/messages.py", "coord/replica/events.py")
"""The table of operations, and the definitions of messages."""

FEATURE_WORDS = re.compile("chain|crdt|merg|delta|reader|audit", re.IGNORECASE)

INTERFACES = {"ApplyListener", "Subsystem", "View"}
"""The protocols that classes of the core implement."""

LIBRARY_BASES = {"Enum", "Exception", "NamedTuple", "Protocol", "msgspec.Struct", "RestartNeeded"}
"""Bases that define a kind of class, and have no behaviour to override. `RestartNeeded` is an exception."""

MAX_ATTRIBUTES = 22
"""The largest class of trio has as many."""


@pytest.fixture(scope="module")
def core() -> dict[str, ast.Module]:
    paths = [path for package in CORE for path in (ROOT / package).rglob("*.py")]
    return {name_of(path): ast.parse(path.read_text(encoding="utf-8")) for path in paths}


def classes_of(trees: dict[str, ast.Module]) -> Iterator[ast.ClassDef]:
    return (node for tree in trees.values() for node in ast.walk(tree) if isinstance(node, ast.ClassDef))


def identifiers_of(tree: ast.Module) -> Iterator[str]:
    """Yield all names that a module defines, uses or imports. Strings and comments are not names."""
    for node in ast.walk(tree):
        for field in ("id", "attr", "name", "arg", "module"):
            if isinstance(name := getattr(node, field, None), str):
                yield name


def assigned_attributes(node: ast.AST) -> Iterator[ast.Attribute]:
    return (part for part in ast.walk(node) if isinstance(part, ast.Attribute) and isinstance(part.ctx, ast.Store))


def test_core_names_no_feature(core: dict[str, ast.Module]) -> None:
    """A feature implements an interface, and `coord.assembly` adds it: see coord/docs/contributing/architecture.md."""
    names = {
        f"{module}: {name}"
        for module, tree in core.items()
        for name in identifiers_of(tree)
        if FEATURE_WORDS.search(name) and module not in MAY_NAME_FEATURES
    }
    assert names == set()


def test_no_class_of_the_core_inherits_from_a_concrete_class(core: dict[str, ast.Module]) -> None:
    bases = {node.name: set(map(ast.unparse, node.bases)) for node in classes_of(core)}

    assert [name for name in INTERFACES if "Protocol" not in bases[name]] == []
    assert [name for name, used in bases.items() if used - INTERFACES - LIBRARY_BASES] == []


@pytest.mark.ci
def test_no_class_of_the_product_inherits_from_a_concrete_class_of_the_core(
    core: dict[str, ast.Module], trees: dict[str, ast.Module]
) -> None:
    concrete = {node.name for node in classes_of(core) if "Protocol" not in map(ast.unparse, node.bases)}
    product = {name: tree for name, tree in trees.items() if name.startswith("coord/")}

    subclasses = [
        node.name for node in classes_of(product) if set(map(ast.unparse, node.bases)) & concrete - LIBRARY_BASES
    ]
    assert subclasses == []


def test_classes_of_the_core_are_small(core: dict[str, ast.Module]) -> None:
    def attributes_of(node: ast.ClassDef) -> set[str]:
        fields = {ast.unparse(line.target) for line in node.body if isinstance(line, ast.AnnAssign)}
        return fields | {target.attr for target in assigned_attributes(node) if ast.unparse(target.value) == "self"}

    assert [node.name for node in classes_of(core) if len(attributes_of(node)) > MAX_ATTRIBUTES] == []


NAMED_TUPLE_API = {"_asdict", "_fields", "_make", "_replace"}
FRAME_API = {"dis", "currentframe", "f_back", "f_code", "tb_frame"}


def used_names(tree: ast.Module) -> Iterator[str]:
    """Yield the names that a module imports, or uses as attributes of other objects than `self`."""
    for node in ast.walk(tree):
        match node:
            case ast.Attribute(value=value, attr=name) if ast.unparse(value) != "self":
                yield name
            case ast.Call(func=ast.Name("getattr" | "setattr" | "hasattr"), args=[_, ast.Constant(str(name)), *_]):
                yield name
            case ast.alias(name=name) | ast.ImportFrom(module=str(name)):
                yield from name.split(".")


def defined_names(tree: ast.Module) -> Iterator[str]:
    """Yield the names of a module's functions, its annotated variables, and the attributes that it sets on `self`."""
    yield from (target.attr for target in assigned_attributes(tree) if ast.unparse(target.value) == "self")
    for node in ast.walk(tree):
        match node:
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.AnnAssign(target=ast.Name(name)):
                yield name


@pytest.mark.ci
def test_client_uses_no_private_name_of_another_library_and_no_call_stack(trees: dict[str, ast.Module]) -> None:
    """A module may use a private name only if the module itself defines that name."""
    found = {
        f"{module}: {name}"
        for module, tree in trees.items()
        if module.startswith("client/")
        for name in set(used_names(tree)) - set(defined_names(tree)) - NAMED_TUPLE_API
        if name in FRAME_API or (name.startswith("_") and not name.endswith("__"))
    }
    assert found == set()


def test_every_dependency_has_a_comment() -> None:
    text = (ROOT / "pyproject.toml").read_text()
    block = text[text.index("dependencies = [") : text.index("[build-system]")]
    lines = [line for line in block.splitlines() if line.strip().startswith('"')]
    assert lines
    assert all("#" in line for line in lines)


def test_texts_name_the_actor() -> None:
    """Docstrings and messages name the client, the leader or the operator. The licence is not ours, and the page
    about the style quotes these words."""
    vague = re.compile(rb"\b(nobody|somebody|anybody|whoever|whom)\b")
    exempt = (
        "LICENSE",
        "client/LICENSE",
        "coord/docs/contributing/style.md",
        "tests/sim/histories/",
        "tests/test_conventions.py",
    )
    names = [name_of(path) for path in files("[!.]*") if vague.search(path.read_bytes().lower())]
    assert [name for name in names if not name.startswith(exempt)] == []
