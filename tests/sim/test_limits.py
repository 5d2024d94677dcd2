"""Tests that the simulator draws each limit of the server, and that a drawn limit takes effect."""

import ast
import re
from importlib import import_module
from pathlib import Path
from random import Random

import pytest

import coord
from coord.core.features.crdt import deltas, exchange
from tests.sim.generator.limits import HARNESS, PRODUCTION, SCALED, SIMULATED, SMALLEST, applied, holders_of
from tests.sim.generator.swarm import draw
from tests.sim.run import run_seed

pytestmark = pytest.mark.ci

ROOT = Path(coord.__file__).parent.parent


@pytest.fixture(scope="module")
def sources() -> dict[str, ast.Module]:
    """Syntax trees of the simulated modules, by their names."""
    paths = [
        path
        for path in sorted([*ROOT.glob("coord/**/*.py"), *ROOT.glob("tests/sim/**/*.py")])
        if ".".join(path.relative_to(ROOT).with_suffix("").parts).startswith(SIMULATED + HARNESS)
    ]
    names = [".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__") for path in paths]
    return {name: ast.parse(path.read_bytes()) for name, path in zip(names, paths, strict=True)}


def test_each_annotated_limit_is_found() -> None:
    """The simulator would miss a limit outside of `SIMULATED`, or a limit whose annotation has another form."""
    annotated = {
        f"{'.'.join(path.relative_to(ROOT / 'coord').with_suffix('').parts)}.{name}"
        for path in ROOT.glob("coord/**/*.py")
        for name in re.findall(r"^(\w+): [^=\n]*\bLimit\(", path.read_text(encoding="utf-8"), re.MULTILINE)
    }

    assert annotated == {*SCALED, *SMALLEST}


def test_limit_is_replaced_exactly_in_the_modules_that_import_it(sources: dict[str, ast.Module]) -> None:
    """Two modules may have different constants with the same name and value, or import one under another name."""
    expected = {limit: {f"coord.{limit.rpartition('.')[0]}"} for limit in PRODUCTION}
    for module, tree in sources.items():
        package = import_module(module).__package__
        for node in tree.body:
            if isinstance(node, ast.ImportFrom):
                origin = f"{package}.{node.module}" if node.level else str(node.module)
                for alias in node.names:
                    expected.get(f"{origin.removeprefix('coord.')}.{alias.name}", set()).add(module)

    assert {limit: {module.__name__ for module in holders_of(limit)} for limit in PRODUCTION} == expected


def test_limits_apply_only_within_their_scope() -> None:
    before = vars(exchange)["MAX_PART_CHANGES"], vars(deltas)["MAX_ENTRIES"]

    with applied({"core.features.crdt.exchange.MAX_PART_CHANGES": 2, "core.state.subtrees.crdt.delta.MAX_ENTRIES": 3}):
        assert (vars(exchange)["MAX_PART_CHANGES"], vars(deltas)["MAX_ENTRIES"]) == (2, 3)
    run_seed(0, 0.1)

    assert (vars(exchange)["MAX_PART_CHANGES"], vars(deltas)["MAX_ENTRIES"]) == before


def test_seeds_draw_each_limit_at_its_smallest_and_as_in_production() -> None:
    drawn = [draw(seed, 1.0, Random(seed))[0].limits for seed in range(300)]

    assert {} in drawn
    assert [limit for limit, value in SMALLEST.items() if not any(one.get(limit) == value for one in drawn)] == []
    assert [limit for limit in SCALED if not any(limit in one for one in drawn)] == []
