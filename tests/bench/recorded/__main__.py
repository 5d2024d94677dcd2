"""The command `python -m tests.bench.recorded`."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import click

from tests.bench.figures import CONSENSUS
from tests.bench.growth import figures
from tests.bench.growth.__main__ import RESULTS as GROWTH
from tests.bench.growth.plot import plot as plot_growth
from tests.bench.places import PLACES, Place
from tests.bench.recorded.plot import plot
from tests.bench.recorded.report import Report, Row, markdown, read

ROOT: Final = Path(__file__).parents[3]
IMAGES: Final = ROOT / "coord/docs/images"
PAGES: Final = (ROOT / "README.md", ROOT / "coord/docs/guarantees/performance.md")
PASSAGE: Final = re.compile(r"<!-- recorded: (.+?) -->\n.*?<!-- end -->", re.DOTALL)


def recorded(name: str) -> Report:
    """Return the report in the data file with this name."""
    return read(Path(__file__).with_name(f"{name}.json"))


def consensus(place: str) -> dict[str, Row]:
    """Return the recorded rows of a place by the keys of CONSENSUS."""
    return dict(zip(CONSENSUS, recorded(f"consensus-{place}").rows, strict=True))


def pictures() -> Iterator[tuple[Path, str]]:
    """Yield each file of a plot, and its content."""
    for name, place in PLACES.items():
        yield IMAGES / f"servers-{name}.svg", plot(_caption(place), list(consensus(name).values()))
    for stem, name in ("servers", "resources-loopback"), ("clients", "clients"):
        for kind, is_rate in ("rates", True), ("costs", False):
            rows = [row for row in recorded(name).rows if row.figure.is_rate == is_rate]
            yield IMAGES / f"{stem}-{kind}.svg", plot(_caption(PLACES["loopback"]), rows)
    yield IMAGES / "growth.svg", plot_growth(figures.read(GROWTH))


def _caption(place: Place) -> str:
    if not place.added.write_ms:
        return "One machine, loopback, cached disk."
    return f"Three {place.name}: round trip of {place.added.round_trip_ms:g} ms, fsync of {place.added.fsync_ms:g} ms."


def passages() -> dict[str, str]:
    """Return the generated passages of PAGES by their names."""
    files = sorted(Path(__file__).parent.glob("*.json"))
    tables = {file.stem: "\n".join(markdown(read(file))) for file in files}
    return tables | {"places": "\n".join(_places()), "summary": "\n".join(_summary())}


def _places() -> Iterator[str]:
    yield "| place | added to each round trip between members | added to each fsync |\n|---|--:|--:|"
    for name, place in PLACES.items():
        yield f"| {name} | {place.added.round_trip_ms:g} ms | {place.added.fsync_ms:g} ms |"


def _summary() -> Iterator[str]:
    """Yield the lines of the README's table."""
    coord, zookeeper, *_ = recorded("consensus-loopback").names
    yield f"| place | added round trip | added to fsync | what | {coord} | {zookeeper} |\n|---|--:|--:|---|--:|--:|"
    for name, place in PLACES.items():
        delays = f"{place.added.round_trip_ms:g} ms | {place.added.fsync_ms:g} ms"
        for row in map(consensus(name).__getitem__, ("follower", "lock")):
            values = " | ".join(row.figure.shown(row.medians[each]) for each in (coord, zookeeper))
            yield f"| {name} | {delays} | {row.figure.title} | {values} |"


def pages() -> Iterator[tuple[Path, str]]:
    """Yield each of PAGES, and its content with the current passages."""
    texts = passages()
    for page in PAGES:
        replaced = PASSAGE.sub(
            lambda match: f"<!-- recorded: {match[1]} -->\n\n{texts[match[1]]}\n\n<!-- end -->", page.read_text()
        )
        yield page, replaced


def growth_tables() -> list[str]:
    return list(figures.tables(figures.read(GROWTH)))


@click.command()
@click.option("--growth", is_flag=True, help='Also print the tables of the section "Growth", to copy into the page.')
def main(*, growth: bool) -> None:
    """Update the plots and the tables of the README and of the page "Performance" from the recorded results."""
    for file, content in [*pictures(), *pages()]:
        file.write_text(content)
    if growth:
        click.echo("\n\n".join(growth_tables()))


if __name__ == "__main__":
    main()
