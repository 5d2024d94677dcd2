"""The conclusion of a tour: which choice fits which need, with the measurements that show its benefit and its price."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from coord.cli.tour.measuring import Requests, Result

Rows = Mapping[tuple[str, str], Sequence[Result]]
"""Results by choice and place, one for each delay."""


class Advice(NamedTuple):
    """One need, and the choice that fits it."""

    need: str
    choice: str
    usage: str
    """Command or call that selects the choice."""
    benefit: str
    price: str


def recommend(rows: Rows) -> list[Advice]:
    """Return an `Advice` for each choice, which quotes the measurements in `rows`."""

    def figure(choice: str, place: str, text_of: Callable[[Result], str]) -> str:
        return joined(map(text_of, rows[choice, place]))

    def read_ms(choice: str) -> str:
        return figure(choice, "healthy", lambda result: median_ms(result.reads)) + " ms"

    def write_ms(choice: str) -> str:
        return figure(choice, "healthy", lambda result: median_ms(result.writes)) + " ms"

    def stale(choice: str, place: str) -> str:
        return figure(choice, place, lambda result: f"{result.stale_share:.0%}") + " of the reads were stale"

    def in_minority(choice: str, kind: str) -> str:
        share = figure(choice, "minority", lambda result: f"{getattr(result, kind).success:.0%}")
        return f"in a minority, {share} of the {kind} succeeded"

    return [
        Advice(
            "Locks, elections and most other data", "plain", "no policy",
            f"a read took {read_ms('plain')}; {in_minority('plain', 'reads')}",
            f"in a minority, {stale('plain', 'minority')}",
        ),
        Advice(
            "Reads that may be stale, but only for a limited time", "recent", 'client.reads("any", max_age=1.0)',
            f"a read took {read_ms('recent')}",
            in_minority("recent", "reads"),
        ),
        Advice(
            "No stale reads, of data that is written often", "linearizable", "coord policy set PATH reads=linearizable",
            f"{stale('linearizable', 'healthy')}; a write took {write_ms('linearizable')}",
            f"a read took {read_ms('linearizable')}; {in_minority('linearizable', 'reads')}",
        ),
        Advice(
            "No stale reads, of data that is mostly read", "chain", "coord policy set PATH kind=chain",
            f"{stale('chain', 'healthy')}; a read took {read_ms('chain')}",
            f"a write took {write_ms('chain')}; {in_minority('chain', 'reads')}",
        ),
        Advice(
            "Counters, registers and sets that stay writable in a partition", "crdt",
            "coord policy set PATH kind=crdt type=TYPE",
            f"a write took {write_ms('crdt')}; {in_minority('crdt', 'writes')}",
            f"without a partition, {stale('crdt', 'healthy')}",
        ),
    ]  # fmt: skip


def median_ms(requests: Requests) -> str:
    """Format the median latency in milliseconds, or return a dash if no request succeeded."""
    if requests.median is None:
        return "–"
    milliseconds = requests.median * 1000
    return f"{milliseconds:.1f}" if milliseconds < 10 else f"{milliseconds:.0f}"


def joined(texts: Iterable[str]) -> str:
    """Join the texts, one for each link delay, with slashes. If all texts are equal, return the text only once."""
    return " / ".join(found if len(set(found := list(texts))) > 1 else found[:1])
