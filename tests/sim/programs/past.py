"""Reads of the past, which the program `changes` makes beside its writes. They are compared with the committed log."""

from collections.abc import Sequence
from datetime import timedelta
from typing import Final

import trio

from coord.admin import Admin, Gap, Moment
from coord.admin.history.results import MILLISECOND, from_epoch_ms
from coord.core.state.znodes.znode import Znode
from coord.testing.sim.violation import Violation
from coord_protocol.errors import HistoryCompacted, NoAuth
from coord_protocol.records import OPEN_ACL_UNSAFE, EventType
from tests.sim.checks.committed import Change, Committed, Stamp
from tests.sim.programs.program import Program

RECENT_CHANGES: Final = 80
"""Number of the newest changes from which most moments are drawn. The other moments are drawn from all changes."""

BY_TIME: Final = "a read by time is right or reports a gap"

MAX_IDLE_MS: Final = 120_000
"""Time by which a member's present may be after the last entry batch. A run is shorter."""


class PastReader:
    """Reads a subtree at random earlier zxids and times, and lists its changes since then."""

    def __init__(self, program: Program, roots: tuple[str, ...]) -> None:
        self._program = program
        self._world = program.world
        self._roots = roots

    async def step(self) -> None:
        rng, client = self._world.rng, self._program.client
        await trio.sleep(4 * self._world.think_time())
        if not (changes := self._world.committed.changes()) or self._world.committed.beginning:
            return
        zxid = rng.choice(changes[-RECENT_CHANGES:] if rng.random() < 0.7 else changes).zxid
        root, committed = rng.choice(self._roots), self._world.committed
        stamps = committed.stamps()
        await client.sync()
        try:
            await (self._by_zxid(root, zxid) if rng.random() < 0.5 else self._by_time(root, zxid, committed, stamps))
        except NoAuth as error:
            if not self._closed_paths(root):
                raise Violation("the past is as it was", f"{root} at {zxid}: {error!r}") from error

    async def _by_zxid(self, root: str, zxid: int) -> None:
        if gap := await self._world.rng.choice((self._read, self._list))(root, zxid, zxid):
            self._on_gap(zxid, gap)

    async def _by_time(self, root: str, zxid: int, committed: Committed, stamps: Sequence[Stamp]) -> None:
        rng = self._world.rng
        try:
            if rng.random() < 0.7:
                await self._query_at_time(root, committed.time_of(zxid) - rng.randrange(2), stamps)
            else:
                await self._list_recent(root, rng.choice((timedelta(0), timedelta(minutes=10))), stamps[-1].ms)
        except (Violation, ValueError) as error:
            # After a jump or a restore during the query, it is unknown which clock the time has referred to.
            if self._world.committed is committed and committed.stamps()[0] == stamps[0]:
                raise Violation(BY_TIME, str(error)) from error

    async def _query_at_time(self, root: str, ms: int, stamps: Sequence[Stamp]) -> None:
        """Query at a time. `stamps` are the times since the last jump that were committed before the query."""
        later = next((stamp for stamp in stamps if stamp.ms > ms), None)
        if later is None:
            return  # further changes may get this time
        gap = await self._world.rng.choice((self._read, self._list))(root, from_epoch_ms(ms), later.zxid - 1)
        if later is not stamps[0]:
            self._world.cluster.trace.mark("past read by time")
            if gap:
                self._on_gap(later.zxid - 2, gap)  # a history that begins directly before a batch may have its time
        elif gap:
            self._world.cluster.trace.mark("past before a jump")
        else:
            raise Violation(BY_TIME, f"{root} at {ms} has no gap, although the time has jumped at {later}")

    async def _list_recent(self, root: str, period: timedelta, known_ms: int) -> None:
        """List the changes of the last `period`. The cluster's time was at least `known_ms` before the query."""
        history = await Admin(self._program.client).history.changes(root, since=period, recursive=True)
        committed, closed = self._world.committed, self._closed_paths(root)
        found, stamps = {one.zxid for one in history.items}, committed.stamps()
        for change in self._changes_below(root):
            ms = committed.time_of(change.zxid) + period // MILLISECOND
            if change.zxid in found and ms <= known_ms:
                raise Violation(BY_TIME, f"the last {period} of {root} have the older change {change.zxid}")
            is_covered = not history.gap and stamps[0].zxid <= change.zxid <= history.zxid and change.path not in closed
            if is_covered and change.zxid not in found and ms > stamps[-1].ms + MAX_IDLE_MS:
                raise Violation(BY_TIME, f"the last {period} of {root} lack the change {change.zxid}")

    def _on_gap(self, zxid: int, evidence: object) -> None:
        self._world.cluster.trace.mark("past value dropped" if "large value" in str(evidence) else "past too old")
        if zxid >= self._world.cluster.invariants.newest_history_start:
            raise Violation("only a forgotten position is too old", f"{zxid}: {evidence}")

    def _changes_below(self, root: str) -> list[Change]:
        return [change for change in self._world.committed.changes() if f"{change.path}/".startswith(f"{root}/")]

    def _closed_paths(self, root: str) -> set[str]:
        return {change.path for change in self._changes_below(root) if change.znode.acl != OPEN_ACL_UNSAFE}

    async def _read(self, root: str, moment: Moment, zxid: int) -> object:
        """Read at `moment`, and expect the state at `zxid`. Return the error for a gap, or None."""
        try:
            found = await Admin(self._program.client).history.read(root, at=moment, recursive=True)
        except HistoryCompacted as error:
            return error
        expected: dict[str, Znode] = {}
        for change in self._changes_below(root):
            if change.zxid <= zxid and change.type is EventType.DELETED:
                del expected[change.path]
            elif change.zxid <= zxid:
                expected[change.path] = change.znode
        actual = {
            (path, one.data, one.stat.czxid, one.stat.mzxid, one.stat.version, one.stat.ephemeral_owner)
            for path, one in found.items()
        }
        expected_rows = {
            (path, one.data, one.czxid, one.mzxid, one.version, one.owner) for path, one in expected.items()
        }
        if actual != expected_rows:
            raise Violation(
                "the past is as it was", f"{root} at {zxid} differs in {sorted(actual ^ expected_rows, key=str)}"
            )
        self._world.cluster.trace.mark("past read")
        return None

    async def _list(self, root: str, moment: Moment, zxid: int) -> Gap | None:
        """List the changes since `moment`, and expect the changes after `zxid`."""
        history = await Admin(self._program.client).history.changes(root, since=moment, recursive=True)
        if history.gap is not None:
            zxid = history.gap.zxid
        closed = self._closed_paths(root)
        actual = [(one.zxid, one.type, one.path) for one in history.items if one.path not in closed]
        if history.gap is not None:  # the history may begin within a transaction
            actual = [one for one in actual if one[0] > zxid]
        expected_rows = [
            (one.zxid, one.type, one.path)
            for one in self._changes_below(root)
            if zxid < one.zxid <= history.zxid and one.path not in closed
        ]
        if actual != expected_rows:
            raise Violation("the past is as it was", f"{root} since {zxid} has {actual}, and not {expected_rows}")
        return history.gap
