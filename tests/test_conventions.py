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
            if path.is_file() and "__pycache__" not in path.parts:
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


def test_every_dependency_has_a_comment() -> None:
    text = (ROOT / "pyproject.toml").read_text()
    block = text[text.index("dependencies = [") : text.index("[build-system]")]
    lines = [line for line in block.splitlines() if line.strip().startswith('"')]
    assert lines
    assert all("#" in line for line in lines)


def test_texts_name_the_actor() -> None:
    """Docstrings and messages name the client, the leader or the operator. The licence is not ours."""
    vague = re.compile(rb"\b(nobody|somebody|anybody|whoever|whom)\b")
    exempt = ("LICENSE", "tests/sim/histories/", "tests/test_conventions.py")
    names = [name_of(path) for path in files("[!.]*") if vague.search(path.read_bytes().lower())]
    assert [name for name in names if not name.startswith(exempt)] == []
