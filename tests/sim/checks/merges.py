"""Checks each merge of a delta (`coord.core.state.subtrees.crdt`).

    copies      the leader proposes the delta of another process only when all members have reported their copies
    additions   the state remembers each merged addition until the client reports that it has the reply
    numbers     no delta counts as merged before its merge

The final values (`tests.sim.programs.tally`) show a broken rule only if further faults follow at once, which is rare.
"""

from coord.core.assembly import ServerParts
from coord.core.raft.types import MemberId
from coord.core.replica.messages import Deltas
from coord.core.state.history.change_history import ChangeHistory
from coord.core.state.history.recorder import Recorder
from coord.core.state.outcomes import Steps
from coord.core.state.sessions.leases import Leases
from coord.core.state.subtrees.crdt.delta import MAX_CLIENTS, Delta, DeltaId, MergedAdditions
from coord.core.state.znodes.tree import Tree
from coord.core.state.znodes.watches import Watches
from coord.testing.sim.violation import Violation
from tests.core.state import make


class Merges:
    def __init__(self) -> None:
        self._reporters: dict[DeltaId, set[MemberId]] = {}
        """Members that have reported a copy of each delta."""
        self._merged: set[DeltaId] = set()
        self._unacknowledged: dict[bytes, set[int]] = {}
        """Numbers of the merged additions that each client may send again."""
        self._first: dict[bytes, int] = {}
        """Number below which each client has all replies."""
        self.forgotten: set[tuple[bytes, int]] = set()
        """Client and number of each addition that the state has forgotten because of `MAX_CLIENTS`, although its client
        may send it again. Such an addition may count twice."""

    def observe(self, parts: ServerParts) -> None:
        """Check all future proposals and merges of a process."""
        exchange, merging, queue = parts.exchange, parts.replica.machine.merging, parts.replica.context.command_queue
        tick, merge = exchange.tick, merging.merge

        def observed_tick(now: float) -> None:
            earlier_commands = len(queue._unsealed)
            tick(now)
            for command in queue._unsealed[earlier_commands:]:
                self._check_copies(parts, command)

        def observed_merge(
            tree: Tree,
            leases: Leases,
            watches: Watches,
            history: ChangeHistory,
            recorder: Recorder,
            delta: Delta,
            zxid: int,
        ) -> Steps:
            if delta.id not in self._merged and merging.has(delta.id):
                raise Violation("no delta counts as merged before its merge", f"entry {zxid} drops {delta.id}")
            outcome = yield from merge(tree, leases, watches, history, recorder, delta, zxid)
            if delta.id not in self._merged:  # digests cover the other members
                self._merged.add(delta.id)
                self.on_merged(delta, merging.additions)
            return outcome

        exchange.tick = observed_tick
        merging.merge = observed_merge

    def on_message(self, sender: MemberId, message: Deltas) -> None:
        for id_, _ in message.positions:
            self._reporters.setdefault(id_, set()).add(sender)

    def _check_copies(self, parts: ServerParts, command: bytes) -> None:
        replica, store = parts.replica, parts.deltas
        for id_, unmerged in store.unmerged.items():
            if id_.writer == store.own.writer or command != make.merge(unmerged.delta):
                continue
            reporters = self._reporters.get(id_, set())
            if others := set(replica.raft.configuration.members) - reporters - {replica.member}:
                raise Violation(
                    "the leader reads each copy of a delta before it merges the delta",
                    f"leader {replica.member} proposes {id_} without the copies of {sorted(others)}",
                )

    def on_merged(self, delta: Delta, remembered: MergedAdditions) -> None:
        """Check the additions that the state remembers after the first merge of a delta."""
        self._remember_additions(delta)
        self._check_additions(delta, remembered)

    def _remember_additions(self, delta: Delta) -> None:
        for client, additions in delta.additions.items():
            first = self._first[client] = max(self._first.get(client, 0), additions.first)
            numbers = self._unacknowledged.get(client, set()) | dict(delta.counted(client)).keys()
            self._unacknowledged[client] = {number for number in numbers if number >= first}

    def _check_additions(self, delta: Delta, remembered: MergedAdditions) -> None:
        if len(remembered.table) >= MAX_CLIENTS:
            for client in self._unacknowledged.keys() - remembered.table.keys():
                self.forgotten |= {(client, number) for number in self._unacknowledged[client]}
            return
        for client in delta.additions:
            if forgotten := [number for number in self._unacknowledged[client] if not remembered.has(client, number)]:
                raise Violation(
                    "an addition is remembered while the client may send it again",
                    f"additions {sorted(forgotten)} of client {client.hex()} are forgotten after {delta.id}",
                )
