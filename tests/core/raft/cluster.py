"""Test cluster: `Raft` objects with simulated disks and a simulated network, controlled step by step.

Nothing happens by itself. The test decides which message arrives, which disk write completes, which member crashes and
when a turn ends. After each turn all checks of `tests.sim.checks.consensus` run, and every answered read is compared
with the commit index of the cluster at the time of the request.
"""

from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from msgspec import structs

from coord.core.raft import (
    CannotPropose,
    ChangeUnderWay,
    Config,
    Configuration,
    EntryBatch,
    HardState,
    LogId,
    MemberId,
    Message,
    Persist,
    Raft,
    Stored,
)
from coord.core.raft.log import Log
from coord.core.raft.ready import RaftEvent, ReadReady
from coord.core.raft.types import BEFORE_FIRST, BEGINNING, Index, Integrity
from tests.server.peers.frames import transmitted
from tests.sim.checks.consensus import InvariantChecker

KEPT_SNAPSHOTS = 2


@dataclass(slots=True)
class Disk:
    """Simulated disk. It completes writes in order; a crash loses those that are not complete. Snapshots are separate
    files: they may become durable long before or after the log writes of the same turn."""

    stored: Stored = field(default_factory=Stored.nothing)
    """State that recovery would find."""
    queue: deque[Persist] = field(default_factory=deque)
    done: int = 0
    """Newest durable token, confirmed to the member or not."""
    snapshots: list[LogId] = field(default_factory=list)
    """Newest durable snapshots, oldest first."""
    lost: Stored | None = None
    """Content before the disk lost data, until the member is intact again."""
    _log: Stored | None = None
    """Content of the log files if recovery would restart them, because they do not contain the newest snapshot's
    position. Otherwise None."""

    def write(self) -> None:
        """Complete the oldest write in the queue."""
        persist = self.queue.popleft()
        self._apply(persist, len(persist.batches))
        self.done = persist.token

    def tear(self, runs: int) -> None:
        """Simulate a power failure: of the oldest write, only this many entry batches become durable; all later writes
        are lost."""
        if self.queue:
            persist = self.queue[0]
            self._apply(persist, min(runs, len(persist.batches)))
        self.queue.clear()
        self.done = 0
        self._log = None  # recovery has rewritten the files

    def copy(self) -> Disk:
        """Return a copy of the data directory of a stopped member."""
        return Disk(self.stored, snapshots=list(self.snapshots))

    def lose(self, older: Disk, integrity: Integrity) -> None:
        """Replace the content of a stopped member's disk by an older copy. The member finds out at its start."""
        self.lost = self.lost or self.stored
        self.stored = structs.replace(older.stored, integrity=max(integrity, self.stored.integrity))
        self.snapshots = list(older.snapshots)

    def save_snapshot(self, place: LogId) -> None:
        """Make a snapshot durable. Delete the oldest ones above KEPT_SNAPSHOTS."""
        if place not in self.snapshots:
            self.snapshots = sorted([*self.snapshots, place], key=lambda one: one.index)[-KEPT_SNAPSHOTS:]
            self._settle(self._log or self.stored)

    def damage_snapshot(self) -> None:
        """Remove the newest snapshot, as if it was found damaged, if the older one and the log can replace it."""
        log = self._log or self.stored
        if len(self.snapshots) > 1 and _holds(log, self.snapshots[-2]) and _holds(log, self.snapshots[-1]):
            del self.snapshots[-1]
            self._settle(log)

    def cut(self) -> None:
        """Delete the log entries that the oldest snapshot contains, so that the log continues from each kept
        snapshot."""
        log = self._log or self.stored
        oldest = self.snapshots[0] if self.snapshots else BEGINNING
        if oldest.index > log.start.index and _holds(log, oldest):
            kept = [run for run in log.batches if run.first > oldest.index]
            self._settle(Stored(log.hard_state, kept, oldest, integrity=log.integrity))

    def _apply(self, persist: Persist, runs: int) -> None:
        log = self._log or self.stored
        start, kept = log.start, list(log.batches)
        if persist.restart_at is not None:
            start, kept = persist.restart_at, []
            assert persist.truncate_from is None, "a restart replaces a truncation"
            assert start in self.snapshots or start.index < self.snapshots[0].index, "no snapshot to restart at"
        elif persist.truncate_from is not None:
            kept = [run for run in kept if run.first < persist.truncate_from]
        for run in persist.batches[:runs]:
            assert run.first == (kept[-1].last if kept else start.index) + 1, "a gap on the disk"
            kept.append(run)
        integrity = log.integrity
        if persist.integrity is not None and runs == len(persist.batches):
            integrity = persist.integrity
            self.lost = self.lost if integrity else None
        self._settle(Stored(persist.hard_state or log.hard_state, kept, start, integrity=integrity))

    def _settle(self, log: Stored) -> None:
        """Set the log. If it does not contain the newest snapshot's position, recovery would restart it there."""
        newest = self.snapshots[-1] if self.snapshots else BEGINNING
        if _holds(log, newest):
            self._log = None
            self.stored = Stored(log.hard_state, log.batches, log.start, newest, integrity=log.integrity)
        else:
            self._log = log
            self.stored = Stored(log.hard_state, [], newest, newest, integrity=log.integrity)


def _holds(stored: Stored, place: LogId) -> bool:
    return Log(stored.batches, stored.start).has(place.index, place.term)


@dataclass(slots=True)
class Letter:
    """A message in transit."""

    sender: MemberId
    to: MemberId
    message: Message


@dataclass(slots=True)
class Member:
    """One member, across all its restarts."""

    config: Config
    disk: Disk = field(default_factory=Disk)
    raft: Raft | None = None
    applied: Index = BEFORE_FIRST
    reads: dict[int, Index] = field(default_factory=dict)
    """Pending reads, each with the cluster's commit index at the time of the request."""


class Cluster:
    """Members 1 … n, all started at time 0, with empty disks or with the given ones. More members can join."""

    def __init__(
        self,
        size: int,
        jitter: Callable[[], float],
        template: Config | None = None,
        disks: Mapping[MemberId, Stored] | None = None,
        rates: Mapping[MemberId, float] | None = None,
    ) -> None:
        """`rates`: speed of each member's clock; 1.0 by default."""
        voters = tuple(MemberId(number + 1) for number in range(size))
        template = template or Config(member=voters[0], voters=voters, incarnation=0)
        self.now = 0.0
        self.rates = dict.fromkeys(voters, 1.0) | dict(rates or {})
        self.wire: list[Letter] = []
        self.members = {
            voter: Member(replace(template, member=voter, voters=voters, incarnation=0)) for voter in voters
        }
        for voter, stored in (disks or {}).items():
            self.members[voter].disk.stored = stored
        self.witness = InvariantChecker()
        self.events: list[tuple[MemberId, RaftEvent]] = []
        self.sent = 0
        self.answers: list[ReadReady] = []
        """Answered reads; each was checked."""
        self._template = template
        self._jitter = jitter
        self._requests = 0
        self._proposals = 0
        for voter in voters:
            self.start(voter)

    # Time.

    def clock(self, number: MemberId) -> float:
        """Return the current time by this member's clock."""
        return self.now * self.rates.get(number, 1.0)

    def time_of(self, number: MemberId, reading: float) -> float:
        """Return the time at which a member's clock shows `reading`, plus a nanosecond against rounding errors."""
        return reading / self.rates.get(number, 1.0) + 1e-9

    # Events.

    def join(self) -> MemberId:
        """Start an additional member with an empty disk. It knows no other member until a leader that was told to add
        it sends a message."""
        number = MemberId(max(self.members) + 1)
        self.members[number] = Member(replace(self._template, member=number, voters=(), incarnation=0))
        self.start(number)
        return number

    def change(self, number: MemberId, configuration: Configuration) -> bool:
        """Ask a member to change the configuration. Returns False if it refuses or is down."""
        raft = self.members[number].raft
        if raft is None:
            return False
        try:
            raft.change_members(configuration, self.now)
        except CannotPropose, ChangeUnderWay:
            return False
        return True

    def start(self, number: MemberId) -> None:
        """Start a member that is down from the content of its disk."""
        member = self.members[number]
        assert member.raft is None
        member.config = replace(member.config, incarnation=member.config.incarnation + 1)
        stored = member.disk.stored
        membership = self.witness.membership_at(stored.snapshot.index)
        stored = structs.replace(stored, batches=list(stored.batches), membership=membership)
        member.raft = Raft(member.config, stored, self.clock(number), self._jitter)
        member.applied = stored.snapshot.index
        self.witness.started(member.raft)
        self.end_turn(number)

    def crash(self, number: MemberId, torn: int = 0) -> None:
        """Kill a member. Of its oldest unfinished write, `torn` entry batches become durable."""
        member = self.members[number]
        member.raft = None
        member.disk.tear(torn)
        member.reads.clear()

    def advance(self, number: MemberId) -> None:
        """Let a member handle its expired timers."""
        raft = self.members[number].raft
        if raft is not None:
            raft.advance_time(self.clock(number))

    def deliver(self, letter: Letter) -> None:
        """Deliver a message, encoded and decoded. The caller decides whether it also stays on the wire."""
        raft = self.members[letter.to].raft
        if raft is not None:
            raft.step(letter.sender, transmitted(letter.message), self.clock(letter.to))

    def write(self, number: MemberId) -> None:
        """Complete one write on a disk, without telling the member."""
        disk = self.members[number].disk
        if disk.queue:
            disk.write()

    def answer(self, number: MemberId) -> None:
        """Confirm the completed writes to the member."""
        member = self.members[number]
        if member.raft is not None and member.disk.done:
            member.raft.persisted(member.disk.done, self.clock(number))

    def propose(self, number: MemberId, count: int = 1, size: int = 8) -> bool:
        """Propose an entry batch with unique data. Returns False if the member cannot propose."""
        raft = self.members[number].raft
        if raft is None or not raft.can_propose:
            return False
        self._proposals += 1
        raft.propose(self._proposals.to_bytes(8, "big").ljust(size, b"."), count, self.clock(number))
        return True

    def read(self, number: MemberId) -> int:
        """Request a linearizable read from a member; return the number of the request."""
        member = self.members[number]
        self._requests += 1
        if member.raft is not None:
            member.reads[self._requests] = self.committed
            member.raft.read_index(self._requests, self.clock(number))
        return self._requests

    def snapshot_log_id(self, number: MemberId) -> LogId:
        """Return the log position that a snapshot of the member's state would have now."""
        member = self.members[number]
        assert member.raft is not None
        return LogId(member.applied, member.raft.log.term_at(member.applied))

    def snapshot_saved(self, number: MemberId, place: LogId) -> None:
        """Tell a member that a snapshot of its own state is durable."""
        raft = self.members[number].raft
        if raft is not None:
            raft.snapshot_saved(place)

    def compact(self, number: MemberId, fraction: float = 1.0) -> None:
        """Let a member remove log entries from memory, up to a boundary that its newest snapshot contains."""
        raft = self.members[number].raft
        if raft is None:
            return
        boundaries = [run.last for run in raft.log.batches if run.last <= raft.snapshot.index]
        if boundaries:
            raft.compact(boundaries[int(fraction * (len(boundaries) - 1))])

    def fetched(self, number: MemberId, place: LogId) -> None:
        """Make a snapshot from the leader durable on a member's disk, without telling the member."""
        self.members[number].disk.save_snapshot(place)

    def install(self, number: MemberId, place: LogId) -> bool:
        """Let a member install such a snapshot. Returns False if it is obsolete."""
        member = self.members[number]
        if member.raft is None or not member.raft.install(place, self.witness.membership_at(place.index)):
            return False
        self.witness.installed(member.raft, place)
        member.applied = place.index
        return True

    def lose_connection(self, number: MemberId, peer: MemberId) -> None:
        """Report a lost connection to a member."""
        raft = self.members[number].raft
        if raft is not None:
            raft.peer_lost(peer, self.clock(number))

    def get_connection(self, number: MemberId, peer: MemberId) -> None:
        """Report a new connection to a member."""
        raft = self.members[number].raft
        if raft is not None:
            raft.peer_up(peer, self.clock(number))

    def end_turn(self, number: MemberId) -> None:
        """End a member's turn, start what its Ready asks for, and run all checks."""
        member = self.members[number]
        raft = member.raft
        if raft is None:
            return
        ready = raft.take_ready()
        for to, message in ready.messages:
            assert to != number, "a member does not send messages to itself"
            self.witness.sent(number, to, message, member.disk.stored)
            self.wire.append(Letter(number, to, message))
        self.sent += len(ready.messages)
        if ready.persist is not None:
            member.disk.queue.append(ready.persist)
        self.events += [(number, event) for event in ready.events]
        disks = {other: self.members[other].disk for other in self.members}
        lost = {other: disk.lost for other, disk in disks.items() if disk.lost is not None}
        self.witness.check(raft, {other: disk.stored for other, disk in disks.items()}, lost)
        self._take(member, raft, ready.committed)
        for answer in ready.reads:
            self.answers.append(answer)
            min_index = member.reads.pop(answer.request)
            assert answer.index >= min_index, f"a stale read: {answer.index}, but {min_index} was committed before it"

    def _take(self, member: Member, raft: Raft, committed: list[EntryBatch]) -> None:
        self.witness.applied(raft, committed)
        if committed:
            member.applied = committed[-1].last
        if member.applied < raft.commit_index:
            assert raft.next_deadline() <= self.clock(raft.member), "unapplied entries need another turn at once"

    # State.

    @property
    def committed(self) -> Index:
        """Highest index that is committed on any member."""
        return self.witness.end

    @property
    def alive(self) -> dict[MemberId, Raft]:
        """Members that are up."""
        return {number: one.raft for number, one in self.members.items() if one.raft is not None}

    @property
    def leader(self) -> Raft | None:
        """Leader with the highest term, or None. An old leader may not know yet that it was replaced."""
        leaders = [raft for raft in self.alive.values() if raft.is_leader]
        return max(leaders, key=lambda raft: raft.term, default=None)

    def hard_state(self, number: MemberId) -> HardState:
        """Return the durable term and vote of a member."""
        return self.members[number].disk.stored.hard_state
