"""The conclusion of a tour: which choice fits which need, with the measurements that show its benefit and its price."""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from coord.cli.tour.measuring import ChoiceResult, Requests

Rows = Mapping[tuple[str, str], Sequence[ChoiceResult]]
"""Results by choice and situation, one for each delay."""


class Advice(NamedTuple):
    """One need, and the choice that fits it."""

    need: str
    choice: str
    usage: str
    """Command or call that selects the choice."""
    benefit: str
    price: str
    opt_in: str | None = None
    """Settings without which a client in a minority does not get the benefit."""


def recommend(rows: Rows) -> list[Advice]:
    """Return an `Advice` for each choice, which quotes the measurements in `rows`."""

    def read_time(choice: str) -> str:
        medians = join_figures(format_median_ms(result.reads) for result in rows[choice, "healthy"])
        return f"a read took {medians} ms"

    def write_time(choice: str) -> str:
        medians = join_figures(format_median_ms(result.writes) for result in rows[choice, "healthy"])
        return f"a write took {medians} ms"

    def stale_reads(choice: str, situation: str) -> str:
        shares = join_figures(f"{result.stale_share:.0%}" for result in rows[choice, situation])
        return f"{shares} of the reads were stale"

    def minority_reads(choice: str) -> str:
        shares = join_figures(f"{result.reads.success:.0%}" for result in rows[choice, "minority"])
        return f"in a minority, {shares} of the reads succeeded"

    def minority_writes(choice: str) -> str:
        shares = join_figures(f"{result.writes.success:.0%}" for result in rows[choice, "minority"])
        return f"in a minority, {shares} of the writes succeeded"

    def after_pause(choice: str) -> str:
        seconds = join_figures(f"{result.pause:.1f}" for result in rows[choice, "minority"])
        return f"after a pause of {seconds} s"

    return [
        Advice(
            need="Locks, elections and most other data",
            choice="plain",
            usage="no policy",
            benefit=f"{read_time('plain')}; {minority_reads('plain')}, {after_pause('plain')}",
            price=f"in a minority, {stale_reads('plain', 'minority')}",
            opt_in="connect(read_only=True), and read_only_mode or any reads=any or kind=crdt policy",
        ),
        Advice(
            need="Reads that may be stale, but only for a limited time",
            choice="recent",
            usage='client.reads("any", max_age=1.0)',
            benefit=read_time("recent"),
            price=minority_reads("recent"),
        ),
        Advice(
            need="No stale reads, of data that is written often",
            choice="linearizable",
            usage="coord policy set PATH reads=linearizable",
            benefit=f"{stale_reads('linearizable', 'healthy')}; {write_time('linearizable')}",
            price=f"{read_time('linearizable')}; {minority_reads('linearizable')}",
        ),
        Advice(
            need="No stale reads, of data that is mostly read",
            choice="chain",
            usage="coord policy set PATH kind=chain",
            benefit=f"{stale_reads('chain', 'healthy')}; {read_time('chain')}",
            price=f"{write_time('chain')}; {minority_reads('chain')}",
        ),
        Advice(
            need="Counters, registers and sets that stay writable in a partition",
            choice="crdt",
            usage="coord policy set PATH kind=crdt type=TYPE",
            benefit=f"{write_time('crdt')}; {minority_writes('crdt')}, {after_pause('crdt')}",
            price=f"without a partition, {stale_reads('crdt', 'healthy')}",
            opt_in="connect(read_only=True)",
        ),
    ]


def format_median_ms(requests: Requests) -> str:
    """Format the median latency in milliseconds, or return a dash if no request succeeded."""
    if requests.median is None:
        return "–"
    milliseconds = requests.median * 1000
    if milliseconds < 10:
        return f"{milliseconds:.1f}"
    return f"{milliseconds:.0f}"


def join_figures(texts: Iterable[str]) -> str:
    """Join the texts, one for each link delay, with slashes. If all texts are equal, return the text only once."""
    figures = list(texts)
    if len(set(figures)) == 1:
        return figures[0]
    return " / ".join(figures)
