"""Proposes deltas for the log, and sends them to other members.

*Own deltas.* A process proposes its own deltas as soon as there is a leader. Without a leader, it sends them to the
members that it reaches.

*Deltas of other processes.* Members pass on their copies until the log has merged them. A process that has ended can no
longer propose its deltas, so the leader does. Another member may have a newer version than the disk of the ended
process, if that disk was restored from a copy. So the leader waits until all members report the same version.

A message has two parts: changes that the receiver lacks, and the versions that the sender has. The sender repeats the
changes until the receiver reports these versions, so lost messages do no harm.

*Hand-over.* Before a policy ends or this member is removed, the member states in the log that it has nothing left to
merge (`coord.tree.merging`).
"""

from math import inf
from typing import Final

from coord.backends.crdt.deltas import DeltaStore
from coord.crdt.delta import DeltaId, Part
from coord.raft import MalformedMessage, MemberId, Raft
from coord.replica.inputs import Deltas, PeerMessage
from coord.tree import commands
from coord.tree.commands import CommandKind
from coord.tree.machine import Machine
from coord.tree.merging import HandOver
from coord_protocol.paths import is_valid_path

INTERVAL: Final = 0.2
"""Seconds between two messages to the same member. The parts of a long transfer follow each other without a pause."""

MERGED: Final = (1 << 62) - 1
"""Reported instead of a version if the log contains the delta."""

MAX_PART_CHANGES: Final = 300
MAX_PART_BYTES: Final = 256 * 1024
"""Number and size of the changes at which a part ends, so that the receiver takes a few milliseconds for it."""


class Exchange:
    def __init__(self, raft: Raft, machine: Machine, store: DeltaStore) -> None:
        self._raft = raft
        self._machine = machine
        self._store = store
        self._reports: dict[MemberId, dict[DeltaId, int]] = {}
        """Versions in the latest message of each member."""
        self._writers: dict[MemberId, str] = {}
        """Name of the process that has sent that message."""
        self._waiting: set[MemberId] = set()
        """Members that get a message in the next `tick`, because they wait for an answer or for the next part."""
        self._unfinished: dict[MemberId, Part] = {}
        """The latest part for each member, if more changes follow it."""
        self._proposed: dict[DeltaId, int] = {}
        """Term in which this member has proposed each delta of an ended process. A later leader refuses the command."""
        self._hand_over = HandOver()
        """Latest hand-over of this process."""
        self._hand_over_token: int | None = None
        """Token of the write to the disk that the hand-over waits for; None if it is proposed."""
        self._due_at = inf

    def next_deadline(self, now: float) -> float:
        """Return the time of the next call of `tick`."""
        if not self._store.unmerged and self._hand_over_token is None:
            self._due_at = inf
        elif self._due_at == inf:
            self._due_at = now + INTERVAL
        return self._due_at

    def tick(self, now: float) -> tuple[list[bytes], list[tuple[MemberId, PeerMessage]]]:
        """Return commands to propose, and messages for other members."""
        is_rebuilding = self._store.continue_rebuilding()
        if not self._store.is_ready():
            self._due_at = now if is_rebuilding else inf
            return [], []
        own = self._store.seal() if self._raft.leader is not None else None
        proposals = [commands.plain(CommandKind.MERGE, own.encode())] if own is not None else []
        proposals += self._hand_over_commands()
        receivers, self._waiting = self._waiting, set()
        if now >= self._due_at:
            self._due_at = now + INTERVAL
            self._store.show_hidden()
            if self._shared():
                receivers.update(self._others())
            if self._raft.is_leader:
                proposals += self._ended_deltas()
        return proposals, [(member, self._message_for(member)) for member in sorted(receivers)]

    def on_message(self, sender: MemberId, message: Deltas) -> None:
        """Take over newer versions of the deltas of other processes. Raises `MalformedMessage`."""
        for part in message.parts:
            if not all(map(is_valid_path, part.entries)):
                raise MalformedMessage("a delta for a znode whose path is invalid")
        if self._writers.setdefault(sender, message.writer) != message.writer:
            # The ended process may have sent more changes to other members after their last reports.
            self._writers[sender] = message.writer
            self._reports.clear()
        report = self._reports[sender] = dict(message.versions)
        for part in message.parts:
            is_wanted = part.id.writer != self._store.own.writer and not self._machine.merging.has(part.id)
            if is_wanted and part.after <= self._version(part.id) < part.version:
                self._store.add(part)
                if part.version < report.get(part.id, 0):
                    self._waiting.add(sender)
        is_question = any(version != MERGED for version in report.values())
        if is_question and not self._shared():  # otherwise the sender gets our regular message
            self._waiting.add(sender)
        sent = self._unfinished.get(sender)
        if sent is not None and report.get(sent.id, 0) >= sent.version:
            self._waiting.add(sender)

    def _others(self) -> list[MemberId]:
        return [member for member in self._raft.configuration.members if member != self._raft.member]

    def _version(self, id_: DeltaId) -> int:
        unmerged = self._store.unmerged.get(id_)
        return 0 if unmerged is None else unmerged.version

    def _shared(self) -> list[DeltaId]:
        """Return the deltas that other members get from this member, the earlier deltas of a process first."""
        is_alone, own = self._raft.leader is None, self._store.own
        return sorted(id_ for id_ in self._store.unmerged if is_alone or id_.writer != own.writer)

    def _message_for(self, member: MemberId) -> Deltas:
        report, shared = self._reports.get(member, {}), self._shared()
        parts: list[Part] = []
        changes = 0
        self._unfinished.pop(member, None)
        for id_ in shared:
            unmerged, after = self._store.unmerged[id_], report.get(id_, 0)
            if after < unmerged.version and id_.writer != self._writers.get(member):
                part = unmerged.part(after, MAX_PART_CHANGES - changes, MAX_PART_BYTES // (len(parts) + 1))
                assert after == part.after < part.version, "a part continues the version that the member has reported"
                parts.append(part)
                changes += len(part.entries) + len(part.additions)
                if part.version < unmerged.version or changes >= MAX_PART_CHANGES:
                    self._unfinished[member] = part
                    break
        versions = [(id_, self._version(id_)) for id_ in shared]
        versions += [(id_, MERGED) for id_ in report if report[id_] != MERGED and self._machine.merging.has(id_)]
        return Deltas(self._store.own.writer, parts, versions)

    def _ended_deltas(self) -> list[bytes]:
        """Return the commands that merge the deltas of ended processes, if all members have the same version."""
        assert self._raft.is_leader, "the leader admits the deltas of other members only from itself"
        term, unmerged = self._raft.term, self._store.unmerged
        self._proposed = {id_: term for id_, earlier in self._proposed.items() if earlier == term and id_ in unmerged}
        others = self._others()
        running = {self._store.own.writer, *(self._writers.get(member) for member in others)}
        proposals: list[bytes] = []
        for id_ in sorted(unmerged.keys() - self._proposed.keys()):
            # Each member has reported the delta, and no reporting process has written it. So its writer has ended.
            is_agreed = all(self._reports.get(member, {}).get(id_) == unmerged[id_].version for member in others)
            if is_agreed and id_.writer not in running:
                self._proposed[id_] = term
                proposals.append(commands.plain(CommandKind.MERGE, unmerged[id_].delta.encode()))
        return proposals

    def _hand_over_commands(self) -> list[bytes]:
        """Begin a hand-over if one is due. Return its command as soon as the disk has the state that it refers to:
        after a restart, this member must not accept writes in an older state."""
        if self._hand_over_token is not None:
            if not self._raft.is_saved(self._hand_over_token):
                return []
            self._hand_over_token = None
            return [commands.hand_over(self._raft.member, *self._hand_over)]
        machine, store = self._machine, self._store
        policies = machine.tree.policies
        if policies is None or not policies.types:
            return []
        leaves_at = machine.members.leaves_at(self._raft.member)
        if policies.latest_close <= self._hand_over.applied_index and leaves_at in (0, self._hand_over.leaves_at):
            return []
        if store.unmerged and (leaves_at or any(map(store.count_entries, policies.closed))):
            return []
        assert machine.applied_index >= self._hand_over.applied_index, "a hand-over covers all earlier ones"
        self._hand_over = HandOver(machine.applied_index, leaves_at)
        store.store_commit_index()
        self._hand_over_token = self._raft.unsaved_token()
        return []
