"""Reads of the past, which the program `changes` makes beside its writes. They are compared with the committed log."""

from typing import Final

import trio

from coord.core.state.znode import Znode
from coord.testing.sim.violation import Violation
from coord_protocol.errors import HistoryCompacted, NoAuth
from coord_protocol.records import OPEN_ACL_UNSAFE, EventType
from tests.sim.checks.committed import Change
from tests.sim.programs.program import Program

RECENT_CHANGES: Final = 80
"""Number of the newest changes from which most moments are drawn. The other moments are drawn from all changes."""


class PastReader:
    """Reads a subtree at random earlier moments, and lists its changes since then."""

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
        await client.sync()
        try:
            await rng.choice((self._read, self._list))(rng.choice(self._roots), zxid)
        except HistoryCompacted as error:
            self._on_gap(zxid, error)

    def _on_gap(self, zxid: int, evidence: object) -> None:
        self._world.cluster.trace.mark("past too old")
        if zxid >= self._world.cluster.invariants.newest_history_start:
            raise Violation("only a forgotten position is too old", f"{zxid}: {evidence}")

    def _changes_below(self, root: str) -> list[Change]:
        return [change for change in self._world.committed.changes() if f"{change.path}/".startswith(f"{root}/")]

    def _closed_paths(self, root: str) -> set[str]:
        return {change.path for change in self._changes_below(root) if change.znode.acl != OPEN_ACL_UNSAFE}

    async def _read(self, root: str, zxid: int) -> None:
        try:
            found = await self._program.client.history.read(root, at=zxid, recursive=True)
        except NoAuth as error:
            if not self._closed_paths(root):
                raise Violation("the past is as it was", f"{root} at {zxid}: {error!r}") from error
            return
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
        wanted = {(path, one.data, one.czxid, one.mzxid, one.version, one.owner) for path, one in expected.items()}
        if actual != wanted:
            raise Violation("the past is as it was", f"{root} at {zxid} differs in {sorted(actual ^ wanted, key=str)}")
        self._world.cluster.trace.mark("past read")

    async def _list(self, root: str, zxid: int) -> None:
        history = await self._program.client.history.changes(root, since=zxid, recursive=True)
        if history.gap is not None:
            self._on_gap(zxid, history.gap)
            zxid = history.gap.zxid
        closed = self._closed_paths(root)
        actual = [(one.zxid, one.type, one.path) for one in history.items if one.zxid > zxid and one.path not in closed]
        wanted = [
            (one.zxid, one.type, one.path)
            for one in self._changes_below(root)
            if zxid < one.zxid <= history.zxid and one.path not in closed
        ]
        if actual != wanted:
            raise Violation("the past is as it was", f"{root} since {zxid} has {actual}, and not {wanted}")
