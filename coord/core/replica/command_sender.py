"""Passes the commands of this member's clients to the leader, and sends them again whenever they may have been lost.

If this member is the leader, it gives the commands to its own `Proposer`, together with the commands that the other
members forward. `coord.core.frontend.turn.command_queue` explains why a command that is sent twice is applied once.

Commands that are not applied in time may still be on a slow link, where repetitions would pile up. So the member first
asks for a read index. This *probe* travels behind the commands, which are sent again only after its answer.
"""

from collections import deque
from collections.abc import Iterator
from functools import partial
from itertools import takewhile
from math import inf
from typing import Annotated, Final, NamedTuple

from coord.core.config import ReplicaConfig
from coord.core.frontend.sessions.passwords import SECRET_BYTES
from coord.core.frontend.turn.budget import Budget
from coord.core.frontend.turn.clock import TurnClock
from coord.core.frontend.turn.command_queue import CommandQueue
from coord.core.frontend.turn.read_index import ReadIndexWaiters
from coord.core.limits import Limit
from coord.core.raft import EntryBatch, Index, MalformedMessage, MemberId, Raft
from coord.core.replica.cluster_time import ClusterTime, LeaderTime
from coord.core.replica.environment import Environment
from coord.core.replica.integrity.restart import AddedAgain
from coord.core.replica.leadership.proposer import Proposer
from coord.core.replica.messages import Forward
from coord.core.replica.reporting.events import ContentRefused, PeerRefused
from coord.core.replica.subsystem import Schedule
from coord.core.state.log import commands
from coord.core.state.log.admission import InvalidCommand, admit
from coord.core.state.log.origins import CLUSTER_SENDER
from coord.core.state.machine import Machine, Origin

MAX_EARLY_BLOCKS: Final[Annotated[int, Limit(smallest=1)]] = 1000
"""Number of blocks from other members that a new leader keeps until it can propose. Further blocks are dropped, and
their members send them again later."""

MAX_UNCHECKED_BYTES: Final[Annotated[int, Limit(smallest=1)]] = 64 * 1024 * 1024
"""Length of the forwarded blocks that may wait behind a long block until the leader has checked it. Further blocks are
dropped, and their members send them again later."""


class _Unchecked(NamedTuple):
    """A forwarded block whose check is not complete."""

    sender: MemberId
    size: int
    steps: Iterator[None]


class CommandSender:
    """Takes the blocks of this member's command queue to the leader's proposer."""

    def __init__(
        self,
        config: ReplicaConfig,
        clock: TurnClock,
        raft: Raft,
        machine: Machine,
        queue: CommandQueue,
        read_index: ReadIndexWaiters,
        schedule: Schedule,
        budget: Budget,
        environment: Environment,
    ) -> None:
        self._config = config
        self._clock = clock
        self._raft = raft
        self._machine = machine
        self._queue = queue
        self._read_index = read_index
        self._schedule = schedule
        self._budget = budget
        """Time for the checks of forwarded blocks."""
        self._environment = environment
        self.cluster_time = ClusterTime(clock, machine)
        self.proposer: Proposer | None = None
        """The proposer while this member is the leader and can propose; otherwise None."""
        self._early_blocks: list[bytes] = []
        """Blocks from other members that wait until this leader can propose."""
        self._unchecked: deque[_Unchecked] = deque()
        self._unchecked_bytes = 0
        self._must_resend = True
        self._waiting_since = clock.now
        """Latest time at which a command was applied, all commands were sent, or a probe was answered."""
        self._is_probing = False
        """Whether a probe waits for its read index."""
        self._is_probed = False
        """Whether `_waiting_since` is the answer of a probe."""

    def _can_send(self) -> bool:
        """Return whether a leader takes commands: another member, or this member as soon as it can propose."""
        return self.proposer is not None or (self._raft.leader is not None and not self._raft.is_leader)

    def waits_for_disks(self) -> bool:
        """Return whether the leader has appended commands of this member, which a quorum has not stored yet."""
        raft, origin = self._raft, Origin(self._raft.member, self._queue.incarnation)
        uncommitted = takewhile(lambda batch: batch.last > raft.commit_index, reversed(raft.log.batches))
        return raft.leader is not None and any(
            any(commands.blocks_of(batch.data, origin)) for batch in uncommitted if not batch.is_configuration
        )

    def next_deadline(self) -> float:
        """Return the time at which `send` has work."""
        if self._unchecked:
            return self._clock.now
        held_until = inf if self.proposer is None else self.proposer.held_until(self._clock.now)
        if not self._queue.receivers and not self._must_resend:  # no command of this member is under way
            return held_until
        if self._queue.can_seal:
            return self._clock.now
        if not self._can_send():
            return inf
        if self._must_resend:
            return self._clock.now
        return min(self._overdue_at(), held_until)

    def _overdue_at(self) -> float:
        """Return the time of the probe, or after the probe the time of the repetition. Each takes half of the wait."""
        is_waiting = self._queue.outstanding_bytes and not self._is_probing
        return self._waiting_since + self._config.resend_after / 2 if is_waiting else inf

    def _on_probed(self, waiting_since: float, index: Index) -> None:
        """Begin the second half of the wait, unless a command was applied or sent again during the probe."""
        self._is_probing = False
        if self._waiting_since == waiting_since:
            self._waiting_since, self._is_probed = self._clock.now, True

    def send(self) -> list[Forward]:
        """Pass on the new commands. Return the messages for the leader, if the leader is another member."""
        now, queue, proposer = self._clock.now, self._queue, self.proposer
        if self._unchecked:
            self._continue_checks()
        if not queue.receivers and not self._must_resend:  # no command of this member is under way
            if proposer is not None:
                proposer.propose(now)
            return []
        if not queue.outstanding_bytes:
            self._waiting_since = now
        blocks = queue.seal(now)
        if not self._can_send():
            self._must_resend = True
            return []
        is_overdue = now >= self._overdue_at()
        if self._must_resend or (is_overdue and self._is_probed):
            blocks = queue.unapplied()
            self._must_resend = self._is_probed = False
            self._waiting_since = now
        elif is_overdue and self.waits_for_disks():
            self._waiting_since = now
        elif is_overdue:
            self._is_probing = True
            self._read_index.add(partial(self._on_probed, self._waiting_since))
        if proposer is None:
            return list(map(Forward, blocks))
        for block in blocks:
            proposer.accept(block)
        proposer.propose(now)
        return []

    def on_forward(self, sender: MemberId, message: Forward) -> None:
        """Take a block that another member has forwarded. Raises `MalformedMessage`.

        The check of a long block takes several turns, and later blocks wait behind it.
        """
        if not self._raft.is_leader:
            return
        self._raft.peer_forwarded(sender, self._clock.now)
        steps, size = self._check_and_accept(sender, message.block), len(message.block)
        if not self._unchecked:  # checked here if possible, so that an error also discards the sender's later messages
            self._budget.begin()
            if self._take_steps(steps):
                return
        elif self._unchecked_bytes + size > MAX_UNCHECKED_BYTES:
            return
        self._unchecked.append(_Unchecked(sender, size, steps))
        self._unchecked_bytes += size

    def _continue_checks(self) -> None:
        """Check the waiting blocks in their order, until the time budget is spent."""
        self._budget.begin()
        while self._unchecked:
            sender, size, steps = self._unchecked[0]
            try:
                if not self._take_steps(steps):
                    return
            except MalformedMessage as error:
                self._environment.on_event(PeerRefused(sender, str(error)))
            self._unchecked.popleft()
            self._unchecked_bytes -= size
            if self._budget.is_spent:
                return

    def _take_steps(self, steps: Iterator[None]) -> bool:
        """Take steps until the time budget is spent. Return whether they are complete."""
        return not any(self._budget.is_spent for _ in steps)

    def _check_and_accept(self, sender: MemberId, forwarded: bytes) -> Iterator[None]:
        try:
            block, reason = yield from admit(forwarded, sender, self._machine.feature_levels.known)
        except InvalidCommand as error:
            raise MalformedMessage(str(error)) from error
        if reason:
            self._environment.on_event(ContentRefused(sender, f"a command that this release does not know: {reason}"))
        if self.proposer is not None:
            self.proposer.accept(block)
        elif len(self._early_blocks) < MAX_EARLY_BLOCKS:
            self._early_blocks.append(block)

    def on_peer_up(self, member: MemberId) -> None:
        """React to a new link to a member. Messages on the previous link may have been lost."""
        if member == self._raft.leader:
            self._must_resend = True

    def on_leader_changed(self) -> None:
        """React to a new term or leader. The previous leader may have lost commands, also if this member was that
        leader."""
        self._must_resend = True
        self.proposer = None
        self._early_blocks = []
        self._unchecked.clear()
        self._unchecked_bytes = 0
        if self._raft.leader is not None:
            # Each new leader gets the announcement, because its state may come from a snapshot without it.
            config = self._config
            facts = config.client_address, config.peer_address, config.directory_id, config.feature_level
            self._queue.add(
                commands.announce(
                    self._raft.member,
                    *facts,
                    is_published=config.publishes_client_address,
                    avoids_leadership=config.raft.avoids_leadership,
                )
            )

    def on_applied(self, batch: EntryBatch) -> None:
        """React to an entry batch that is completely applied. Raises `AddedAgain`."""
        raft, levels = self._raft, self._machine.feature_levels
        if self._queue.trim():
            self._waiting_since, self._is_probed = self._clock.now, False
        if batch.is_configuration:
            self._check_not_added_again()
            if self.proposer is not None:
                self.proposer.forget_removed_members(
                    (CLUSTER_SENDER, *self._machine.members.membership.configuration.members)
                )
        elif not batch.data and raft.is_leader and batch.term == raft.term:
            self._start_proposing()
        elif batch.data and self._queue.applied:  # earlier batches may be from before this member's start
            self.cluster_time.observe(batch.term)
        if levels.active < levels.known and not levels.behind(raft.configuration.members):
            self._schedule.wake_now()  # the leader raises the feature level at once, for the first clients

    def on_installed(self) -> None:
        """Drop the commands that a snapshot of another member contains. Raises `AddedAgain`."""
        taken = self._machine.origins.get(self._raft.member)
        if taken is not None and taken.incarnation == self._queue.incarnation:
            self._queue.skip(taken.last_seq)
            self._is_probed = False
        self._check_not_added_again()

    def _start_proposing(self) -> None:
        """Begin to propose. The empty entry of this leader's term is applied, and so are all entries before it."""
        assert self.proposer is None, "leadership starts once in a term"
        time = LeaderTime(self._clock, self.cluster_time, self._machine.time_ms)
        proposer = self.proposer = Proposer(self._config, self._raft, self._machine, time, self._clock.now)
        if self._machine.cluster is None or not self._machine.cluster.secret:
            cluster_id = int.from_bytes(self._environment.entropy(8), "big") >> 1 | 1  # a positive int64
            secret = self._environment.entropy(SECRET_BYTES)
            command = commands.init_cluster(cluster_id, secret, closed_root=self._config.closed_root)
            # With the term as its incarnation, each leader that finds no cluster is a new sender.
            proposer.accept(commands.block(CLUSTER_SENDER, self._raft.term, 1, [command]))
        for block in self._early_blocks:
            proposer.accept(block)
        self._early_blocks = []
        self._must_resend = True
        self._schedule.wake_now()

    def _check_not_added_again(self) -> None:
        """Raise `AddedAgain` if the cluster has forgotten the numbers of this member's commands, because the cluster
        would then ignore all new commands."""
        machine, queue = self._machine, self._queue
        taken = machine.origins.get(queue.member)
        is_counted = taken is not None and (taken.incarnation, taken.last_seq) >= (queue.incarnation, queue.applied)
        if queue.applied and not is_counted and machine.members.knows(queue.member):
            raise AddedAgain(MemberId(queue.member))
