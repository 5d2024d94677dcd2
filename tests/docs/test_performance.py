"""The page "Performance" shows the recorded results, and the commands of the guide to readers work."""

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from coord.local.ports import free_ports
from tests.bench import clients, compare
from tests.bench.recorded.__main__ import CLIENTS, SERVERS, pictures, tables
from tests.bench.recorded.report import read
from tests.docs.reader import SITE, Environment, in_background, installations, run_script, shell_blocks

PAGE = (SITE / "guarantees/performance.md").read_text()


def test_tables_show_the_recorded_results() -> None:
    assert [table for table in tables() if f"\n\n{table}\n\n" not in PAGE] == []


def test_plots_show_the_recorded_results() -> None:
    for file, picture in pictures():
        assert file.read_text() == picture, "run `python -m tests.bench.recorded`"
        assert f"(../images/{file.name})" in PAGE


def test_each_figure_of_the_benchmarks_is_recorded() -> None:
    for file, figures in (SERVERS, compare.FIGURES), (CLIENTS, clients.FIGURES):
        assert [row.figure for row in read(file).rows if row.ratio is not None] == list(figures.values())


def test_each_benchmark_is_listed() -> None:
    bench = Path(compare.__file__).parent
    commands = {file.stem for file in bench.glob("*.py") if "\nif __name__ ==" in file.read_text()}
    commands |= {file.parent.name for file in bench.glob("*/__main__.py")}
    helpers = {"bare_server", "callers", "first_write"}  # started by other benchmarks
    listed = re.findall(r"python -m tests\.bench\.(\w+)", (SITE / "contributing/profiling.md").read_text())

    assert commands - helpers == set(listed)


@pytest.mark.slow
@pytest.mark.e2e
@pytest.mark.needs("uv")
def test_guide_starts_a_server_with_readers(install: Callable[[str], Environment], tmp_path: Path) -> None:
    serve, status = shell_blocks("coord/docs/guides/readers.md")
    script = f"""
        {in_background(serve)}
        coord ls / --timeout 30
        until [ "$({status.strip()} | grep -c serving)" = 2 ]; do sleep 0.1; done
    """
    address = f"127.0.0.1:{free_ports(1)[0]}"
    environment = install(installations("README.md")[0]) | {"COORD_CLIENT": address, "COORD_SERVERS": address}

    run_script(script, environment, tmp_path, 60)
