"""The page "Performance" shows the recorded results, and the commands of the guide to readers work."""

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from coord.local.ports import free_ports
from tests.bench import clients, compare
from tests.bench.figures import figures_of
from tests.bench.places import PLACES
from tests.bench.recorded.__main__ import PASSAGE, consensus, growth_tables, pages, passages, pictures, recorded
from tests.docs.reader import SITE, Environment, in_background, installations, run_script, shell_blocks

PAGE = (SITE / "guarantees/performance.md").read_text()
COORD, ZOOKEEPER, ETCD = recorded("consensus-loopback").names


def test_tables_show_the_recorded_results() -> None:
    for page, content in pages():
        assert page.read_text() == content, "run `python -m tests.bench.recorded`"
    assert {name for _, content in pages() for name in PASSAGE.findall(content)} == passages().keys()
    assert [table for table in growth_tables() if f"\n\n{table}\n\n" not in PAGE] == []


def test_plots_show_the_recorded_results() -> None:
    for file, picture in pictures():
        assert file.read_text() == picture, "run `python -m tests.bench.recorded`"
        assert f"(../images/{file.name})" in PAGE


def test_each_figure_of_the_benchmarks_is_recorded() -> None:
    files = {f"consensus-{place}": figures_of("consensus", place) for place in PLACES}
    files |= {"resources-loopback": figures_of("resources", "loopback"), "clients": clients.FIGURES}
    for name, figures in files.items():
        assert [row.figure for row in recorded(name).rows if row.ratio is not None] == list(figures.values())


def leads(place: str, *keys: str) -> bool:
    """Whether coord is at least 10 % better than both other systems in each of these figures."""
    rows = [consensus(place)[key] for key in keys]
    return all(
        (row.medians[COORD] / row.medians[other]) ** (1 if row.figure.is_rate else -1) >= 1.1
        for row in rows
        for other in (ZOOKEEPER, ETCD)
    )


def is_level(place: str, *keys: str) -> bool:
    """Whether coord is within 15 % of ZooKeeper in each of these figures."""
    return all(consensus(place)[key].ratio == pytest.approx(1, abs=0.15) for key in keys)


def round_trips(key: str) -> list[int]:
    """Return the latencies of coord, ZooKeeper and etcd between regions, in whole round trips."""
    return [round(ms / PLACES["regions"].added.round_trip_ms) for ms in consensus("regions")[key].medians.values()]


CLAIMS: dict[str, Callable[[], bool]] = {
    "With many clients, coord handles more writes than the other two systems.": lambda: leads(
        "loopback", "set-64x1", "set-16x64"
    ),
    "A single write is slower than in ZooKeeper,": lambda: (
        consensus("loopback")["leader"].medians[COORD] > consensus("loopback")["leader"].medians[ZOOKEEPER]
    ),
    "coord leads in the write at a follower, in all three rates of writes, and in the lock.": (
        lambda: leads("zones", "follower", "set-6x1", "set-64x1", "set-16x64", "lock")
    ),
    "A write at the leader takes about as long as in ZooKeeper, and so does a read after `sync`.": lambda: is_level(
        "zones", "leader", "sync"
    ),
    "A write at a follower takes one round trip in coord, and two round trips in ZooKeeper and in etcd.": lambda: (
        round_trips("follower") == [1, 2, 2]
    ),
    "So clients that are spread over the regions get more writes from coord, and pass a lock on more often.": (
        lambda: leads("regions", "set-6x1", "set-64x1", "set-16x64", "lock")
    ),
    "A write at the leader takes one round trip in all three systems.": lambda: round_trips("leader") == [1, 1, 1],
}
"""The sentences of the page that interpret the results. The README and the page "Comparison" repeat some of them."""


@pytest.mark.parametrize("sentence", CLAIMS)
def test_recorded_results_support_the_claim(sentence: str) -> None:
    assert CLAIMS[sentence]()


def test_page_makes_the_claims() -> None:
    assert [sentence for sentence in CLAIMS if sentence not in " ".join(PAGE.split())] == []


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
