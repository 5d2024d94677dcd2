"""Checks each merge of a contribution (`coord.crdt`).

    versions    the leader proposes the contribution of another process in a version that all members have reported
    additions   the state remembers each merged addition until the client reports that it has the reply

The final values (`coord.sim.tally`) show a broken rule only if further faults follow at once, which is rare.
"""

from coord.crdt.contribution import MAX_CLIENTS, Contribution, ContributionId
from coord.raft.types import MemberId
from coord.replica.inputs import Contributions, PeerMessage
from coord.replica.replica import Replica
from coord.sim.trace import Trace
from coord.sim.verdict import Violation
from coord.tree.outcomes import Steps
from coord.tree.tree import Tree
from coord.tree.watches import Watches


class Merges:
    def __init__(self) -> None:
        self._reporters: dict[tuple[ContributionId, int], set[MemberId]] = {}
        """Members that have reported each version of a contribution."""
        self._merged: set[ContributionId] = set()
        self._open: dict[bytes, set[int]] = {}
        """Numbers of the merged additions that each client may send again."""
        self._first: dict[bytes, int] = {}
        """Number below which each client has all replies."""

    def observe(self, replica: Replica, trace: Trace) -> None:
        """Check all future proposals and merges of a replica."""
        exchange, merging = replica.background.exchange, replica.machine.merging
        tick, merge = exchange.tick, merging.merge

        def observed_tick(now: float) -> tuple[list[bytes], list[tuple[MemberId, PeerMessage]]]:
            proposals, messages = tick(now)
            for command in proposals:
                self._check_version(replica, command)
            return proposals, messages

        def observed_merge(tree: Tree, watches: Watches, contribution: Contribution, zxid: int, wall_ms: int) -> Steps:
            is_ignored = merging.has(contribution.id)
            last = merging.numbers.get(contribution.id.writer, 0)
            if not is_ignored and contribution.id.number > last + 1:
                trace.mark("contribution skipped")
            outcome = yield from merge(tree, watches, contribution, zxid, wall_ms)
            if merging.forgotten:
                trace.mark("writer forgotten")
            if not is_ignored and contribution.id not in self._merged:  # digests cover the other members
                self._merged.add(contribution.id)
                self._check_additions(contribution, merging.known.table)
            return outcome

        exchange.tick = observed_tick  # type: ignore[method-assign]
        merging.merge = observed_merge  # type: ignore[method-assign]

    def on_message(self, sender: MemberId, message: Contributions) -> None:
        for report in message.versions:
            self._reporters.setdefault(report, set()).add(sender)

    def _check_version(self, replica: Replica, command: bytes) -> None:
        pending = replica.background.pending
        for id_, held in pending.held.items():
            if id_.writer == pending.own.writer or not command.endswith(held.contribution.encode()):
                continue
            reporters = self._reporters.get((id_, held.version), set())
            if others := set(replica.raft.configuration.members) - reporters - {replica.member}:
                raise Violation(
                    "all members agree on the version of a merged contribution",
                    f"leader {replica.member} proposes version {held.version} of {id_} without {sorted(others)}",
                )

    def _check_additions(self, contribution: Contribution, remembered: dict[bytes, list[int]]) -> None:
        if len(remembered) >= MAX_CLIENTS:
            return  # the state may forget clients
        for client, additions in contribution.additions.items():
            first = self._first[client] = max(self._first.get(client, 0), additions.first)
            numbers = self._open.get(client, set()) | additions.open.keys()
            self._open[client] = {number for number in numbers if number >= first}
            if forgotten := self._open[client].difference(remembered.get(client, ())):
                raise Violation(
                    "an addition is remembered while the client may send it again",
                    f"additions {sorted(forgotten)} of client {client.hex()} are forgotten after {contribution.id}",
                )
