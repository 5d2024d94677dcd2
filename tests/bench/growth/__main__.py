"""The command `python -m tests.bench.growth`."""

from pathlib import Path
from typing import Final

import click

from coord.cli.bench.load import LoadError
from tests.bench.compare import tell
from tests.bench.ensembles import SIZE
from tests.bench.growth.figures import AXES, ROUNDS, add, read, shown, superlinear, tables
from tests.bench.growth.rounds import measure

RESULTS: Final = Path(__file__).with_name("results.json")


def _points(text: str) -> list[tuple[str, int]]:
    axis, has_size, size = text.partition("=")
    if axis not in AXES or (has_size and not (size.isdecimal() and int(size) >= SIZE)):
        raise click.UsageError(f"{text!r} is not a point: use one of {', '.join(AXES)}, or AXIS=SIZE from {SIZE} on")
    return [(axis, one) for one in ([int(size)] if has_size else AXES[axis])]


@click.command()
@click.argument("points", nargs=-1)
@click.option("--rounds", type=click.IntRange(0, ROUNDS), default=ROUNDS, help="Rounds per point; 0 only prints.")
@click.option("--duration", default=2.0, show_default=True, help="Seconds of each load.")
@click.option("--data", type=click.Path(dir_okay=False, path_type=Path), default=RESULTS, help="File of the results.")
def main(points: tuple[str, ...], rounds: int, duration: float, data: Path) -> None:
    """Measure how coord grows with clients, watches, znodes and members. Fail if a cost grows faster than linearly.

    POINTS are axes such as `clients`, or single sizes such as `znodes=1000000`; by default all, which needs 16,000
    open files per process. Results are added to the data file.
    `python -m tests.bench.recorded` plots the default file.
    """
    for axis, size in [point for text in points or AXES for point in _points(text)] * rounds:
        try:
            figures = measure(axis, size, duration)
        except LoadError as error:
            raise click.ClickException(f"{size:,} {axis}: {error}") from None
        tell(f"{size:,} {axis}: " + "; ".join(f"{key} {shown(value)}" for key, value in figures.items()))
        add(data, axis, size, figures)
    results = read(data)
    click.echo("\n\n".join(tables(results)))
    if found := list(superlinear(results)):
        raise click.ClickException("\n".join(["these figures grow faster than linearly:", *found]))


if __name__ == "__main__":
    main()
