"""Start a temporary local cluster with its data in TMPDIR, and show where its servers spend their time.

See coord/docs/contributing/profiling.md.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from tempfile import gettempdir
from typing import Any

import click
from rich.console import Console

from coord.cli.bench.command import bench, build_report, build_table, count_faults
from coord.cli.bench.load import LoadError
from coord.cli.bench.scenario import Scenario
from tests.bench.ensembles import SIZE
from tests.bench.places import PLACES
from tests.bench.trace.cluster import trace_lock, trace_turns, trace_write
from tests.bench.trace.steps import Trace
from tests.bench.trace.tables import steps_table, turn_tables

MAX_SECONDS = 60  # each server writes up to 3 MB of marks per second
WRITE_OPTIONS = ("size", "keys", "warmup")


def _options(*names: str) -> list[click.Parameter]:
    """Return these options of `coord admin bench`, its options for the duration and the output, and --place."""
    place = click.Option(
        ["--place"], type=click.Choice(list(PLACES)), default="loopback", help="Disks and distances to imitate."
    )
    return [place, *(option for option in bench.params if option.name in {*names, "duration", "as_json"})]


@contextmanager
def _tracing(seconds: float) -> Iterator[None]:
    """Announce a trace of this length, and turn its errors into messages."""
    if seconds > MAX_SECONDS:
        raise click.UsageError(f"a trace records at most {MAX_SECONDS} s: reduce --duration or --warmup")
    click.echo(f"tracing a temporary cluster of {SIZE} local servers with data in {gettempdir()}", err=True)
    try:
        yield
    except LoadError as error:
        raise click.ClickException(str(error)) from None


main = click.Group(help=__doc__)


@main.command(params=_options(*WRITE_OPTIONS))
def write(*, place: str, size: int, keys: int, duration: float, warmup: float, as_json: bool) -> None:
    """Show the steps of one write at a time: for a client of the leader, then for a client of a follower."""
    with _tracing(2 * (warmup + duration)):
        traces = trace_write(PLACES[place], Scenario("set", 1, 1, size, keys), warmup, duration)
    _show(f"{place}: one write at a time; the client's server", traces, as_json=as_json)


@main.command(params=_options())
def lock(*, place: str, duration: float, as_json: bool) -> None:
    """Show the steps from the release of a lock to its next holder, by the roles of the two holders' servers."""
    with _tracing(duration):
        traces = trace_lock(PLACES[place], duration)
    _show(f"{place}: hand-off of a lock", traces, as_json=as_json)


def _show(title: str, traces: dict[str, Trace], *, as_json: bool) -> None:
    if as_json:
        click.echo(json.dumps({roles: asdict(trace) for roles, trace in traces.items()}))
    else:
        Console().print(*[steps_table(f"{title}: {roles}", trace) for roles, trace in traces.items()])


@main.command(params=_options(*WRITE_OPTIONS, "mix", "sessions", "outstanding", "policy"))
def turns(*, place: str, duration: float, warmup: float, as_json: bool, **load: Any) -> None:
    """Show CPU time by phase of a turn, system calls and wake-ups under a load. Exits with 1 if an answer was wrong."""
    scenario = Scenario(**load)
    with _tracing(warmup + duration):
        measured, trace = trace_turns(PLACES[place], scenario, warmup, duration)
    if as_json:
        click.echo(json.dumps(build_report(scenario, measured) | asdict(trace)))
    else:
        Console().print(build_table(scenario, measured), *turn_tables(trace, measured.latencies.count))
    if count_faults(measured):
        raise SystemExit(1)


if __name__ == "__main__":
    main()
