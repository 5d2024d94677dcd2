"""The page "Performance" shows the recorded results."""

from tests.bench import clients, pools, queues
from tests.bench.figures import CONSENSUS, RESOURCES
from tests.bench.places import PLACES
from tests.bench.recorded.__main__ import PASSAGE, growth_tables, pages, passages, pictures, recorded
from tests.docs.reader import SITE

PAGE = (SITE / "guarantees/performance.md").read_text()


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
    files = {f"consensus-{place}": CONSENSUS for place in PLACES}
    files |= {"resources-loopback": RESOURCES, "clients": clients.FIGURES, "pools": pools.FIGURES}
    files |= {"queues": queues.FIGURES}
    for name, figures in files.items():
        assert [row.figure for row in recorded(name).rows if row.ratio is not None] == list(figures.values())
