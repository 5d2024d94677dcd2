"""The command `python -m tests.bench.recorded`."""

from collections.abc import Iterator
from pathlib import Path
from typing import Final

import click

from tests.bench.growth import figures
from tests.bench.growth.__main__ import RESULTS as GROWTH
from tests.bench.growth.plot import plot as plot_growth
from tests.bench.recorded.plot import plot
from tests.bench.recorded.report import markdown, read

SERVERS: Final = Path(__file__).with_name("servers.json")
CLIENTS: Final = Path(__file__).with_name("clients.json")
IMAGES: Final = Path(__file__).parents[3] / "coord/docs/images"


def pictures() -> Iterator[tuple[Path, str]]:
    """Yield each file of a plot, and its content."""
    for file in SERVERS, CLIENTS:
        yield IMAGES / f"{file.stem}-rates.svg", plot(read(file), rates=True)
        yield IMAGES / f"{file.stem}-costs.svg", plot(read(file), rates=False)
    yield IMAGES / "growth.svg", plot_growth(figures.read(GROWTH))


def tables() -> list[str]:
    return [*("\n".join(markdown(read(file))) for file in (SERVERS, CLIENTS)), *figures.tables(figures.read(GROWTH))]


@click.command()
def main() -> None:
    """Draw the plots of the page "Performance" from the recorded results, and print the tables for that page."""
    for file, picture in pictures():
        file.write_text(picture)
    click.echo("\n\n".join(tables()))


if __name__ == "__main__":
    main()
