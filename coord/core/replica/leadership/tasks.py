"""The leader's periodic tasks. They propose the commands that the cluster needs without any client."""

from collections.abc import Callable
from itertools import islice
from math import inf
from typing import Annotated, Final

from coord.core.limits import Limit
from coord.core.raft import MemberId, Raft
from coord.core.replica.context import ReplicaContext
from coord.core.replica.leadership.membership_changes import ChangeGuard, MembershipChanges
from coord.core.replica.leadership.proposer import Proposer
from coord.core.replica.subsystem import Subsystem
from coord.core.state.log import command_bodies as bodies
from coord.core.state.log import commands
from coord.core.state.log.feature_levels import may_activate
from coord.core.state.machine import Machine

MAX_CHECKED_ZNODES: Final[Annotated[int, Limit(smallest=1)]] = 100
"""Number of znodes checked for expiry in one turn. With paths of the maximum length they make a command of 1.6 MB."""

TURN_INTERVAL: Final = 0.001
"""Seconds between two turns of one search for expired znodes."""


class LeaderTasks(Subsystem):
    """Runs the periodic tasks while this member has a proposer. Each term begins with new tasks."""

    def __init__(self, context: ReplicaContext, guard: ChangeGuard) -> None:
        self._context = context
        self._guard = guard
        self._term: _TermTasks | None = None

    def tick(self, now: float) -> None:
        proposer = self._context.sender.proposer
        if proposer is None:
            self._term = None
            return
        if self._term is None or self._term.proposer is not proposer:
            self._term = _TermTasks(self._context, proposer, now)
        for command in self._term.run_due_tasks(now, self._guard):
            self._context.command_queue.add(command)

    def next_deadline(self) -> float:
        if self._term is None or not self._context.raft.can_propose:
            return inf
        return self._term.next_deadline(self._context.clock.now)


class _TermTasks:
    """The tasks of one leadership."""

    def __init__(self, context: ReplicaContext, proposer: Proposer, now: float) -> None:
        config = context.config
        raft = context.raft
        machine = context.machine
        self.proposer = proposer
        self._changes = MembershipChanges(config, raft, machine, context.snapshots, context.environment)
        self._upgrades = Upgrades(raft, machine, self._changes.is_running)
        self._state_limit = StateLimit(machine, config.limits.max_state_bytes)
        self._expiry = ZnodeExpiry(machine, now, config.timing.prune)

    def run_due_tasks(self, now: float, guard: ChangeGuard) -> list[bytes]:
        self.proposer.check_leases(now)
        found = (
            self._changes.tick(now, guard),
            self._upgrades.tick(now),
            self._state_limit.tick(),
            self._expiry.tick(now, self.proposer.clock_ms),
        )
        return [command for command in found if command is not None]

    def next_deadline(self, now: float) -> float:
        """Return the time of the next turn in which the leader has something to propose without any input."""
        return min(self.proposer.lease_deadline(now), self._expiry.next_deadline(), self._changes.next_deadline(now))


class ZnodeExpiry:
    """Searches for empty containers, and for znodes whose TTL has passed.

    Members check each znode again when they apply the command (`Znode.is_expired`), at the lease clock of the entry
    batch, so a znode stays if it was written or got a child in the meantime. ZooKeeper does the same once a minute, but
    by the wall clock.
    """

    def __init__(self, machine: Machine, now: float, interval: float) -> None:
        """`interval`: seconds from the end of one search to the start of the next search."""
        self._machine = machine
        self._interval = interval
        self._check_at = now + interval
        self._unchecked = 0
        """Number of znodes that the current search has not checked yet. They come first in `Indexes.expirable`."""

    def next_deadline(self) -> float:
        return self._check_at if self._unchecked or self._machine.indexes.expirable else inf

    def tick(self, now: float, clock_ms: int) -> bytes | None:
        """Check the next `MAX_CHECKED_ZNODES` znodes if a search is due, and return the command that deletes the
        expired ones. Return None if no search is due, or if none of these znodes has expired.

        `clock_ms` is the lease clock in milliseconds.
        """
        if now < self._check_at:
            return None

        # The search rotates the table instead of copying it: a copy of a million paths would take too long for one
        # turn.
        expirable = self._machine.indexes.expirable
        remaining = min(self._unchecked or len(expirable), len(expirable))
        paths = list(islice(expirable, min(remaining, MAX_CHECKED_ZNODES)))
        for path in paths:
            expirable.move_to_end(path)
        self._unchecked = remaining - len(paths)
        self._check_at = now + (TURN_INTERVAL if self._unchecked else self._interval)

        # Unused containers are spared here, because a change of `is_expired` would change the result of existing logs.
        znodes = self._machine.znodes
        expired = [path for path in paths if znodes[path].is_expired(clock_ms) and not znodes[path].is_unused_container]
        return commands.encode(bodies.Prune(tuple(expired))) if expired else None


class StateLimit:
    """Keeps the state's size limit equal to this leader's setting `limits.max_state_bytes`.

    All members must refuse the same writes, so a member cannot apply its own setting. The limit is part of the
    replicated state (`Tree.max_bytes`).
    """

    def __init__(self, machine: Machine, max_bytes: int) -> None:
        self._machine = machine
        self._max_bytes = max_bytes
        self._replacing: int | None = None
        """The old limit of the state while the command with the new limit is under way, so that the command is proposed
        only once; otherwise None."""

    def tick(self) -> bytes | None:
        """Return the command that sets the limit, if the limit differs from the setting. The limit is checked in each
        tick, because a late command of the previous leader may change the limit again."""
        limit = self._machine.tree.max_bytes
        if limit == self._max_bytes:
            self._replacing = None
        elif limit != self._replacing:
            self._replacing = limit
            return commands.encode(bodies.LimitState(self._max_bytes))
        return None


class Upgrades:
    """Raises the feature level (`coord.core.state.log.feature_levels`) when all members support it.

    Members announce their highest feature level to every new leader. That level can only fall with a restart, after
    which the member announces itself again. A member that has never run is not awaited.
    """

    def __init__(self, raft: Raft, machine: Machine, is_running: Callable[[MemberId], bool]) -> None:
        self._raft = raft
        self._machine = machine
        self._is_running = is_running
        self._answers_due_at = raft.now + raft.config.heartbeat_interval
        """Time by which the running members have answered this leader. From then on, a member that has never run no
        longer keeps the feature level down. The first configuration of a new cluster waits equally long, and the first
        clients wait for that configuration."""
        self._last_proposal: tuple[int, tuple[MemberId, ...], int] | None = None
        """The feature level that was proposed last, the members that supported it, and the index of the applied
        configuration. The command may have no effect after a change of the configuration, so it is then repeated."""

    def tick(self, now: float) -> bytes | None:
        """Return the command that raises the feature level, if all members support a higher feature level; otherwise
        None."""
        levels = self._machine.feature_levels
        if levels.active >= levels.known:
            return None

        configuration = self._raft.configuration
        have_run = self._machine.members.announced
        members = configuration.members
        if now >= self._answers_due_at:
            members = tuple(member for member in members if member in have_run or self._is_running(member))

        level = levels.highest_for(members)
        proposal = level, members, self._machine.members.membership.index
        if level <= levels.active or not may_activate(members, have_run, configuration):
            self._last_proposal = None
        elif proposal != self._last_proposal:
            self._last_proposal = proposal
            return commands.encode(bodies.RaiseFeatureLevel(level, members))
        return None
