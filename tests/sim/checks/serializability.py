"""The serial order of the updates of replicated records, derived from the committed log.

Each run of an update's function has a unique *stamp*. The run writes that stamp into its records and its job, and
reports what it has read. So a committed transaction names the runs that it contains. Several runs can share a
transaction.

The checker searches for an order of these runs in which each run has read the state before it, and which ends with the
state that the transaction has left. Nothing here uses the code of the recipe.
"""

import json
from bisect import bisect_right
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import groupby, permutations
from operator import attrgetter
from typing import Final, NamedTuple

from coord.testing.sim.violation import Violation
from coord_protocol.paths import parent_of
from coord_protocol.records import EventType
from tests.sim.checks.committed import Change, Committed

RECORDS: Final = "/records"
RECEIPTS: Final = "/receipts"
"""Path of the queue for the jobs of the updates."""

INVALID: Final = "invalid"
"""Stamp of a record that is not JSON."""

SERIAL: Final = "an update has read the state at its place in the serial order"
WHOLE: Final = "a commit has exactly the writes and jobs of its updates"
CURRENT: Final = "a function without effects has read a state from the time of its call"
ONCE: Final = "an update takes effect at most once"
RETURNED: Final = "an update that has returned has taken effect"
FAILED: Final = "an update that has failed has no effect"
FENCED: Final = "only the holder updates with a fence"
ONE_MOMENT: Final = "a replica shows the state of one moment"
FORWARD: Final = "a replica never goes back"
OWN: Final = "a replica shows its own updates"
SYNCED: Final = "a replica shows all earlier updates after a sync"

type State = Mapping[str, str]
"""The stamp of each record, by its key."""


@dataclass(slots=True)
class Call:
    """One call of `update`."""

    known: int
    """Highest zxid that any client can have seen before the call."""

    lock: tuple[str, int] | None
    """Path and token of the grant whose fence the call has. The path is not enough: a waiter that joins again after
    its session has expired can get the same path."""

    last: Run | None = None
    """Latest run of the function."""

    committed: Run | None = None
    zxid: int = 0
    """Zxid of the transaction that contains `committed`."""

    is_shared: bool = False
    """Whether that transaction contains other updates too."""

    has_failed: bool = False
    """Whether the call has raised the function's exception, or a definite error."""


@dataclass(slots=True)
class Run:
    """One run of an update's function."""

    call: Call
    stamp: str

    reads: dict[str, str | None] = field(default_factory=dict)
    """Stamps by key; None for an absent key."""

    presence: dict[str, bool] = field(default_factory=dict)
    """Results of `in`, by key."""

    keys: list[str] | None = None
    """Sorted result of an iteration."""

    count: int | None = None
    """Result of `len`."""

    writes: dict[str, str | None] = field(default_factory=dict)
    """Stamps by key; None for a deleted key. The function writes only after its last read."""

    has_job: bool = False

    def has_read(self, state: State) -> bool:
        """Return whether all reads of the run agree with a state."""
        return (
            all(state.get(key) == stamp for key, stamp in self.reads.items())
            and all((key in state) == is_present for key, is_present in self.presence.items())
            and self.keys in (None, sorted(state))
            and self.count in (None, len(state))
        )

    def __str__(self) -> str:
        return f"{self.stamp} (values {self.reads}, presence {self.presence}, keys {self.keys}, count {self.count})"


class Moment(NamedTuple):
    zxid: int
    state: State


def _stamp_in(data: bytes | None) -> str:
    return json.loads(data)["stamp"] if data and data.startswith(b"{") else INVALID


def _after(state: State, writes: Mapping[str, str | None]) -> State:
    return {key: stamp for key, stamp in {**state, **writes}.items() if stamp is not None}


def _execute(runs: Sequence[Run], state: State) -> State | None:
    """Return the state after these runs; None if a run has not read the state before it."""
    for run in runs:
        if not run.has_read(state):
            return None
        state = _after(state, run.writes)
    return state


class SerialOrder:
    """All states of the records below `RECORDS`, and the runs that have made them. Each method raises `Violation`."""

    def __init__(self, committed: Committed) -> None:
        self._committed = committed
        self._seen = 0
        """Number of committed changes that `_moments` includes."""
        self._runs: dict[str, Run] = {}
        self._deleted: set[tuple[str, int]] = set()
        """Path and czxid of each znode that was ever deleted."""
        state = {
            path.rpartition("/")[2]: _stamp_in(znode.data)
            for path, znode in committed.initial.items()
            if path.startswith(f"{RECORDS}/")
        }
        self._moments = [Moment(0, state)]

    def begin_run(self, call: Call) -> Run:
        """Register a run of the call's function."""
        # A restored cluster has the stamps of the old cluster in its records.
        run = call.last = Run(call, f"run-{self._committed.beginning}-{len(self._runs)}")
        self._runs[run.stamp] = run
        return run

    def present(self) -> State:
        """Check all transactions until now, and return the newest state."""
        changes = self._committed.changes()
        for zxid, transaction in groupby(changes[self._seen :], attrgetter("zxid")):
            self._on_transaction(zxid, list(transaction))
        self._seen = len(changes)
        return self._moments[-1].state

    def is_committed(self, call: Call) -> bool:
        self.present()
        return call.committed is not None

    def on_returned(self, call: Call, result: Run) -> None:
        """Check a call that has returned the result of a run."""
        self.present()
        if result is not call.last or call.committed not in (None, result):
            raise Violation(ONCE, f"the call returns {result}; the last run is {call.last}, {call.committed} committed")
        if not result.writes and not result.has_job:
            self._check_reads(result)
        elif call.committed is None:
            raise Violation(RETURNED, f"{result} is not in the log")

    def on_failed(self, call: Call, raising: Run | None = None) -> None:
        """Check a call that has raised a definite error, or the exception of the run `raising`."""
        call.has_failed = True
        if self.is_committed(call):
            raise Violation(FAILED, f"{call.committed} is committed at {call.zxid}")
        if raising is not None:
            self._check_reads(raising)

    def locate(self, shown: State, earliest: int, rule: str) -> int:
        """Return the first zxid from `earliest` on at which the records were as a replica shows them.

        `rule` is broken if the replica shows an older state.
        """
        for moment in self._since(earliest):
            if moment.state == shown:
                return max(earliest, moment.zxid)
        if older := [moment.zxid for moment in self._moments if moment.state == shown]:
            raise Violation(rule, f"it shows the state of {older[-1]} instead of {earliest} or later: {shown}")
        raise Violation(ONE_MOMENT, f"it shows {shown}, and the newest state is {self.present()}")

    def _since(self, zxid: int) -> Sequence[Moment]:
        """Return the moment that was current at a zxid, and all later moments."""
        self.present()
        return self._moments[bisect_right(self._moments, zxid, key=attrgetter("zxid")) - 1 :]

    def _check_reads(self, run: Run) -> None:
        moments = self._since(run.call.known)
        if not any(run.has_read(moment.state) for moment in moments):
            raise Violation(CURRENT, f"{run} has read none of {moments}")

    def _on_transaction(self, zxid: int, changes: Sequence[Change]) -> None:
        writes: dict[str, str | None] = {}
        jobs = []
        for _, kind, path, znode in changes:
            if kind is EventType.DELETED:
                self._deleted.add((path, znode.czxid))
            if path.startswith(f"{RECORDS}/"):
                writes[path.rpartition("/")[2]] = None if kind is EventType.DELETED else _stamp_in(znode.data)
            elif kind is EventType.CREATED and parent_of(path) == f"{RECEIPTS}/items":
                jobs.append((znode.data or b"").decode())
        before = self._moments[-1].state
        after = _after(before, writes)
        # A transaction without runs is a plain write of another tool.
        if runs := [self._runs[stamp] for stamp in sorted(self._runs.keys() & {*writes.values(), *jobs})]:
            for run in runs:
                self._on_committed(run, zxid, is_shared=len(runs) > 1)
            results = [state for order in permutations(runs) if (state := _execute(order, before)) is not None]
            if not results:
                raise Violation(SERIAL, f"{zxid} commits {', '.join(map(str, runs))} on {before}")
            if after not in results:
                raise Violation(WHOLE, f"{zxid} has left {after} instead of {results[0]}")
            if sorted(jobs) != (expected := [run.stamp for run in runs if run.has_job]):
                raise Violation(WHOLE, f"{zxid} has the jobs {jobs} instead of {expected}")
        if writes:
            self._moments.append(Moment(zxid, after))

    def _on_committed(self, run: Run, zxid: int, *, is_shared: bool) -> None:
        call = run.call
        if call.committed is not None:
            raise Violation(ONCE, f"{call.committed.stamp} is committed at {call.zxid}, and {run.stamp} at {zxid}")
        if call.has_failed:
            raise Violation(FAILED, f"{run} is committed at {zxid}")
        if call.lock in self._deleted:
            raise Violation(FENCED, f"{run.stamp} is committed at {zxid}, after {call.lock} has ended")
        call.committed, call.zxid, call.is_shared = run, zxid, is_shared
