"""Tells the log which clients are alive.

ZooKeeper's clients take any reply as proof that their session is alive, and give up by themselves only two thirds of
the timeout later. The server therefore sends a reply only if the log has recorded a message that the client sent within
the last third of the timeout, plus the grace period of every deadline: see `Connection.may_reply`.

A keep-alive normally counts when it is applied. While a long command is applied, the keep-alives behind it count as
soon as they are committed, so that no session is lost to another client's multi: see `on_committed`.

`coord.core.frontend.sessions.deadlines` disconnects the clients whose messages the log does not record in time.
"""

from collections.abc import Sequence
from functools import partial
from math import inf
from typing import Annotated, Final, NamedTuple

from coord.core.frontend import reply_encoding
from coord.core.frontend.connection import Connection, Pause, Phase
from coord.core.frontend.connections import Connections
from coord.core.frontend.flow.output import ClientOutput
from coord.core.frontend.turn.clock import TurnClock
from coord.core.frontend.turn.command_queue import CommandQueue
from coord.core.limits import Limit
from coord.core.raft.types import EntryBatch, MemberId
from coord.core.state.log import command_bodies as bodies
from coord.core.state.log import commands
from coord.core.state.log.origins import Origin
from coord.core.state.machine import Machine
from coord.core.state.outcomes import Outcome
from coord_protocol.frames import PING_XID

MAX_PINGS: Final[Annotated[int, Limit(smallest=2)]] = 100
"""Maximum number of pings of one client that are answered in one tick. Clients send a few pings per minute, and do not
count the replies."""


class _Heartbeat(NamedTuple):
    """One connection's part of a keep-alive command: the messages that the command confirms."""

    connection: Connection
    last_request_at: float
    pings: int
    """Number of pings that are answered when the command is confirmed."""


class KeepAlives:
    """Collects the heartbeats of all clients into one command per tick."""

    def __init__(
        self,
        tick: float,
        clock: TurnClock,
        machine: Machine,
        command_queue: CommandQueue,
        connections: Connections,
        output: ClientOutput,
    ) -> None:
        """`tick`: seconds between two keep-alive commands."""
        self._tick = tick
        self._clock = clock
        self._machine = machine
        self._command_queue = command_queue
        self._connections = connections
        self._output = output
        self.touched: list[Connection] = []
        """Connections whose clients have sent a message since the last keep-alive command."""
        self._propose_at = 0.0
        """Time of the next keep-alive command, unless a reply waits for it."""
        self._unconfirmed: dict[int, list[_Heartbeat]] = {}
        """The heartbeats that wait for the log, by the number of their keep-alive command."""
        self._departing: dict[int, int] = {}
        """The sessions that commands behind a long command move or revoke, each with the zxid of the last such
        command."""

    @property
    def has_unconfirmed(self) -> bool:
        """Whether a heartbeat waits for the log."""
        return bool(self._unconfirmed)

    def next_deadline(self) -> float:
        """Return the time at which `propose` needs a turn."""
        if not self.touched or not self._connections.has_leader:
            return inf
        return self._clock.now if self._output.needs_keep_alive else self._propose_at

    def touch(self, connection: Connection) -> None:
        """Count a client's message as a heartbeat, and queue its connection for the next keep-alive command."""
        liveness = connection.liveness
        now = self._clock.now

        # If the log has confirmed all earlier messages, the client's wait starts with this one.
        if liveness.last_request_at <= liveness.confirmed_request_at:
            liveness.unconfirmed_since = now
        liveness.last_request_at = now

        # The log does not know a read-only session.
        if not liveness.is_in_next_keep_alive and connection.phase is Phase.OPEN:
            liveness.is_in_next_keep_alive = True
            self.touched.append(connection)
            if connection.id in self._output.held and not connection.may_reply(now):
                self._output.needs_keep_alive = True

    def propose(self) -> None:
        """Propose one keep-alive command for all touched connections, once per tick, or at once if a reply waits.

        Without a leader the connections stay on the list, which has at most one item for each connection.
        """
        now = self._clock.now
        is_urgent = self._output.needs_keep_alive

        assert self.touched, "a keep-alive command confirms at least one connection"
        if not self._connections.has_leader or not (is_urgent or now >= self._propose_at):
            return
        self._propose_at = now + self._tick
        self._output.needs_keep_alive = False

        heartbeats = []
        for connection in self.touched:
            liveness = connection.liveness
            heartbeats.append(_Heartbeat(connection, liveness.last_request_at, min(liveness.pings, MAX_PINGS)))
            liveness.is_in_next_keep_alive = False
            liveness.pings = 0
        callers = [connection.caller for connection in self.touched]
        alive = [(caller.session, caller.epoch) for caller in callers if caller.session]
        self.touched = []

        number = self._command_queue.last_number + 1
        self._unconfirmed[number] = heartbeats
        self._command_queue.add(commands.encode(bodies.KeepAlive(alive)), partial(self._on_applied, number))

    def on_committed(self, batches: Sequence[EntryBatch]) -> None:
        """Confirm the keep-alives in batches that wait for a long command, as far as their effect is certain.

        A session's deadline only grows while the session keeps its connection, so if the applied deadline is not before
        the lease clock of a keep-alive, the session cannot expire before that keep-alive. This also limits how far the
        state of a server with clients can lag: by one session timeout. No configuration entry may wait, because the
        commands of a removed member are skipped.

        The caller must pass each waiting batch once, in the order of the log.
        """
        self._update_departing(batches)
        origin = Origin(MemberId(self._command_queue.member), self._command_queue.incarnation)
        if not self._machine.members.knows(origin.member):
            return

        for encoded in batches:
            if not encoded.data:
                continue
            batch = commands.decode_batch(encoded)
            for block in batch.blocks:
                if origin == (block.member, block.incarnation):
                    for number, command in enumerate(block.commands, block.first_seq):
                        if number in self._unconfirmed and command.body:  # an empty body renews no session
                            self._confirm_if_certain(number, batch.clock_ms)

    def _update_departing(self, batches: Sequence[EntryBatch]) -> None:
        """Add the sessions that `batches` move or revoke to `_departing`, and remove those whose commands are
        applied."""
        for zxid, body in commands.find_bodies(batches, bodies.AttachSession, bodies.EndLease):
            if isinstance(body, bodies.AttachSession):
                self._departing[body.session] = zxid
            elif isinstance(body, bodies.EndLease):
                self._departing[body.lease] = zxid

        # A client that has just attached here keeps its answers, even if its command is in the long command's batch.
        applied = self._machine.applied_index
        self._departing = {session: zxid for session, zxid in self._departing.items() if zxid > applied}

    def _confirm_if_certain(self, number: int, clock_ms: int) -> None:
        """Confirm the heartbeats of a committed keep-alive whose sessions are still alive at its lease clock, and keep
        their connections."""
        uncertain = []
        for heartbeat in self._unconfirmed.pop(number):
            connection = heartbeat.connection
            if connection.caller.session not in self._departing and self._has_session_at(connection, clock_ms):
                self._confirm(heartbeat)
            else:
                uncertain.append(heartbeat)
        if uncertain:
            self._unconfirmed[number] = uncertain

    def _has_session_at(self, connection: Connection, clock_ms: int) -> bool:
        """Return whether the session is still attached to this connection, and does not expire before `clock_ms`."""
        caller = connection.caller
        session = self._machine.leases.session(caller.session)
        return session is not None and session.epoch == caller.epoch and session.deadline_ms >= clock_ms

    def on_installed(self) -> None:
        """Forget the waiting heartbeats. Their connections are closed, and their commands may never be applied."""
        self._unconfirmed.clear()

    def _on_applied(self, number: int, zxid: int, outcome: Outcome) -> None:
        """Confirm the heartbeats of an applied keep-alive command, unless `on_committed` has already done so."""
        heartbeats = self._unconfirmed.pop(number, ())
        if outcome is not None:
            return  # a refused command has extended no session
        for heartbeat in heartbeats:
            # The same entry batch may have ended or moved the session. Its connection is closed only after the batch.
            if self._has_session_at(heartbeat.connection, self._machine.clock_ms):
                self._confirm(heartbeat)

    def _confirm(self, heartbeat: _Heartbeat) -> None:
        """Handle a heartbeat that the log has recorded: release the client's held output, and answer its pings."""
        connection, last_request_at, pings = heartbeat
        if connection.phase is not Phase.OPEN:
            return

        connection.liveness.confirmed_request_at = max(connection.liveness.confirmed_request_at, last_request_at)
        self._output.release_held(connection)
        if pings:
            self.answer_pings(connection, pings)

        # A connection that has served its last request may have stayed open only to send the held output.
        if Pause.ENDING in connection.pauses:
            self._connections.close_if_finished(connection)

    def answer_pings(self, connection: Connection, count: int) -> None:
        """Reply to pings. The replies pass closed gates, so that a client whose output waits stays connected."""
        output = self._output
        is_gated = connection in output.gates.closed
        inbox = connection.inbox
        # After a higher zxid, a client that reconnects would not ask for the events that the ping has overtaken: those
        # behind the gates, and those of an unfinished `setWatches`.
        zxid = 0 if is_gated or inbox.unread or inbox.steps else self._machine.applied_index
        output.enqueue(connection, reply_encoding.ok(PING_XID, zxid) * count)
        if is_gated:
            output.gates.pass_last_output(connection)
            output.release_held(connection)
