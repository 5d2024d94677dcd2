"""The rules for imports that the contracts in `.importlinter` cannot express."""

import re
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

IMPORT_OF_TESTS = re.compile(r"\b(?:from|import) tests[\w.]*(?:\.| import (?:\w+, )*)(?:test_\w+|conftest)\b")
"""The search is in the text, so that it also finds the programs that tests pass to `python -c`."""


@pytest.mark.ci
def test_no_module_imports_a_test_module_or_a_conftest() -> None:
    """If this fails, move the shared code to a module whose name does not begin with `test_`."""
    sources = Path(__file__).parent.rglob("*.py")

    found = [f"{path}: {line}" for path in sources for line in IMPORT_OF_TESTS.findall(path.read_text("utf-8"))]

    assert found == []


@pytest.mark.needs("ci group")
def test_client_has_no_import_cycle() -> None:
    """The imports for types count too. The contract sees no cycle between a module and its own package."""
    import grimp

    graph = grimp.build_graph("coord_client", cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}

    assert set(TopologicalSorter(imports).static_order()) >= {"coord_client.sync._per_process"}  # or `CycleError`
