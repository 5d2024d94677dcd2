"""Bugs of sessions and leases, of the lease clock, and of commands and replies."""

from collections import deque
from math import inf
from typing import Any

import pytest

from coord.core.frontend import reply_encoding
from coord.core.frontend.connection import Answer, Connection, Served, Slot
from coord.core.frontend.dispatcher import Dispatcher
from coord.core.frontend.flow.read_scheduler import ReadScheduler
from coord.core.frontend.flow.reply_queue import Encode, ReplyQueue
from coord.core.frontend.handlers.control import ControlRequests
from coord.core.frontend.operations import Operation
from coord.core.frontend.request import Caller
from coord.core.frontend.sessions.deadlines import ClientDeadlines
from coord.core.frontend.sessions.handshakes import Handshakes
from coord.core.frontend.sessions.keep_alives import KeepAlives
from coord.core.frontend.sessions.read_only import ReadOnlyMode
from coord.core.replica.command_sender import CommandSender, Delivery
from coord.core.replica.leadership.proposer import Proposer
from coord.core.state.log import command_bodies as bodies
from coord.core.state.log import commands
from coord.core.state.machine import Machine
from coord.core.state.sessions import session_operations
from coord.core.state.sessions.leases import Lease, Leases
from coord_protocol.frames import PING_XID
from coord_protocol.paths import parent_of
from coord_protocol.requests import ConnectRequest
from tests.sim import scenarios
from tests.sim.bugs.registry import bug

# -- keep-alives


@bug(scenarios.ISOLATED_MEMBER, "no lease ends while its holder believes in it", is_slow=True)
def pong_before_the_keep_alive_is_committed(patch: pytest.MonkeyPatch) -> None:
    """The client believes in a session that the next leader lets expire."""

    def ping(self: ControlRequests, connection: Connection, xid: int, frame: bytes) -> None:
        connection.liveness.confirmed_request_at = self._clock.now
        self._output.enqueue(connection, reply_encoding.ok(PING_XID, self._machine.applied_index))

    patch.setattr(ControlRequests, "_ping", ping)


@bug(scenarios.QUEUE, "the lease clock counts the time in which a leader is awake")
def lease_clock_jumps_with_a_new_leader(patch: pytest.MonkeyPatch) -> None:
    """Sessions expire earlier than their clients expect."""
    start = Proposer.__init__

    def jump(self: Proposer, *arguments: Any) -> None:
        start(self, *arguments)
        self._clock += 0.5

    patch.setattr(Proposer, "__init__", jump)


@bug(scenarios.LEADER_CUTS, "a member numbers its commands as the state expects")
def repeats_are_applied_again(patch: pytest.MonkeyPatch) -> None:
    """A command that was sent again after a leader change is applied twice."""
    patch.setattr(Machine, "_deduplicate_block", lambda self, member, incarnation, first_seq, count: 0)


@bug(scenarios.RECONNECTS, "a session has one connection")
def moved_session_is_served_on_both_connections(patch: pytest.MonkeyPatch) -> None:
    """Requests of the old connection are applied after those of the new one."""
    attach = session_operations.attach_session

    def keep_epoch(self: Machine, body: bodies.AttachSession, zxid: int) -> Any:
        known = {lease.id: lease.epoch for lease in self.leases.table.values()}
        session: Any = attach(self, body, zxid)
        if not isinstance(session, int):
            session.epoch = known[session.id]
        return session

    patch.setattr(session_operations, "attach_session", keep_epoch)


@bug(scenarios.EPHEMERALS, "every ephemeral has a living owner")
def ephemerals_outlive_their_session(patch: pytest.MonkeyPatch) -> None:
    """The ephemeral znodes of an ended session stay for ever."""
    end = Machine.end_lease

    def end_without_keys(self: Machine, lease: Any, *arguments: Any) -> Any:
        lease.znodes.clear()
        return end(self, lease, *arguments)

    patch.setattr(Machine, "end_lease", end_without_keys)


@bug(scenarios.IDLE_SESSIONS, "no lease ends while its holder believes in it")
def keep_alive_renews_nothing(patch: pytest.MonkeyPatch) -> None:
    """Keep-alives are confirmed, but do not extend the session."""
    patch.setattr(session_operations, "keep_alive", lambda self, body, zxid: None)


@bug(scenarios.UNDISTURBED, "an undisturbed cluster keeps its clients")
def heartbeats_are_forgotten(patch: pytest.MonkeyPatch) -> None:
    """Requests do not extend the session, so those of busy clients expire."""
    patch.setattr(KeepAlives, "propose", lambda self: self.touched.clear())


@bug(scenarios.ISOLATED_MEMBER, "a session does not expire soon after a reply", is_slow=True)
def replies_are_never_held_back(patch: pytest.MonkeyPatch) -> None:
    """An isolated member continues to answer reads, so its clients continue to treat their sessions as alive."""
    patch.setattr(Connection, "may_reply", lambda self, now: True)


@bug(scenarios.NO_QUORUM, "re-attach gives the same session", is_slow=True)
def read_only_server_takes_up_sessions(patch: pytest.MonkeyPatch) -> None:
    """As in ZOOKEEPER-3863: clients treat the read-only server's answer as proof that their session is alive."""
    try_handshake = ReadOnlyMode.try_handshake

    def accept_any_session(self: ReadOnlyMode, connection: Connection, request: ConnectRequest) -> bool:
        with pytest.MonkeyPatch.context() as inner:
            inner.setattr(Handshakes, "needs_new_session", lambda self, request: True)
            return try_handshake(self, connection, request)

    patch.setattr(ReadOnlyMode, "try_handshake", accept_any_session)


@bug(scenarios.NO_QUORUM, "a server that cannot serve lets its clients go", is_slow=True)
def handshakes_wait_for_ever(patch: pytest.MonkeyPatch) -> None:
    """A client that has no timeout of its own for the handshake never tries another server."""
    patch.setattr(ClientDeadlines, "on_handshake", lambda self, connection, awaits_read_only: None)


@bug(scenarios.NO_QUORUM, "a server that cannot serve lets its clients go", is_slow=True)
def clients_stay_until_their_sessions_expire(patch: pytest.MonkeyPatch) -> None:
    """A client has no time left to reach another server."""

    def deadline_of(self: ClientDeadlines, connection: Connection, waiting_since: float) -> float:
        return connection.liveness.confirmed_request_at + connection.liveness.timeout_ms / 1000 - self._tick

    patch.setattr(ClientDeadlines, "_compute_deadline", deadline_of)


# -- the lease clock


@bug(scenarios.PAUSED_SERVER, "the lease clock counts the time in which a leader is awake")
def lease_clock_jumps_after_a_pause(patch: pytest.MonkeyPatch) -> None:
    """A leader that was suspended lets sessions expire whose clients could not reach it."""

    def advance_time(self: Proposer, now: float) -> None:
        self._clock += max(now - self._advanced_at, 0.0)
        self._advanced_at = now

    patch.setattr(Proposer, "advance_time", advance_time)


@bug(scenarios.LATE_RESTART, "sessions and leases expire in time")
def lease_clock_starts_again_with_each_leader(patch: pytest.MonkeyPatch) -> None:
    """Leases last longer after each election."""
    start = Proposer.__init__

    def start_at_zero(self: Proposer, *arguments: Any) -> None:
        start(self, *arguments)
        self._clock = 0.0

    patch.setattr(Proposer, "__init__", start_at_zero)


@bug(scenarios.QUEUE, "sessions and leases expire in time")
def leases_expire_only_with_other_writes(patch: pytest.MonkeyPatch) -> None:
    """Without other writes, no lease expires."""
    patch.setattr(Proposer, "lease_deadline", lambda self, now: float("inf"))


@bug(scenarios.IDLE_SESSIONS, "no lease ends while its holder believes in it")
def leases_end_early(patch: pytest.MonkeyPatch) -> None:
    """A client still believes in its lock when another one gets it."""
    insert = Leases._insert

    def insert_for_less(self: Leases, lease: Lease, deadline_ms: int) -> None:
        insert(self, lease, deadline_ms)
        lease.span_ms = lease.ttl_ms * 6 // 10

    patch.setattr(Leases, "_insert", insert_for_less)


@bug(scenarios.QUEUE, "sessions and leases expire in time")
def leases_end_a_second_late(patch: pytest.MonkeyPatch) -> None:
    """Ephemeral znodes of an expired session must be deleted at most 1 s after its timeout."""
    insert = Leases._insert

    def insert_for_more(self: Leases, lease: Lease, deadline_ms: int) -> None:
        insert(self, lease, deadline_ms)
        lease.span_ms += 1500

    patch.setattr(Leases, "_insert", insert_for_more)


# -- commands and replies


@bug(scenarios.LEADER_DIES, "every wait ends", "every command is applied", is_slow=True)
def commands_are_never_sent_again(patch: pytest.MonkeyPatch) -> None:
    """Commands that were forwarded to a failed leader are never answered."""
    always_sent = property(lambda self: Delivery.SENT, lambda self, value: None)
    never_due = property(lambda self: inf, lambda self, value: None)
    patch.setattr(CommandSender, "_delivery", always_sent, raising=False)
    patch.setattr(CommandSender, "_waiting_since", never_due, raising=False)


@bug(scenarios.LOST_COMMANDS, "every command is applied", is_slow=True)
def gap_in_a_members_commands_is_passed_over(patch: pytest.MonkeyPatch) -> None:
    """Commands are applied without those that were sent before them."""
    take_block = Machine._deduplicate_block

    def take_any(self: Machine, member: int, incarnation: int, first_seq: int, count: int) -> int:
        taken = self.origins.get(member)
        if taken is not None and taken.incarnation == incarnation:
            taken.last_seq = max(taken.last_seq, first_seq - 1)
        return take_block(self, member, incarnation, first_seq, count)

    def take_without_looking(self: Proposer, block: bytes) -> None:
        self._blocks.append((block, len(commands.split_block(block)[3])))

    patch.setattr(Machine, "_deduplicate_block", take_any)
    patch.setattr(Proposer, "accept", take_without_looking)


@bug(scenarios.PIPELINES, "zxid of a session never falls")
def read_looks_before_its_own_write_is_applied(patch: pytest.MonkeyPatch) -> None:
    """A client does not see its own writes."""
    serve = ReadScheduler.serve

    def serve_early(
        self: ReadScheduler, connection: Connection, operation: Operation, xid: int, frame: bytes, *_: object
    ) -> Served:
        if not connection.queue.pending:
            return serve(self, connection, operation, xid, frame)
        reply = self.reads.handlers[operation.opcode](connection.caller, xid, frame)
        connection.queue.pending.append(Slot(connection, xid, self._clock.now, answer=lambda *_: reply))
        return Served.FAST

    patch.setattr(ReadScheduler, "serve", serve_early)


@bug(scenarios.PIPELINES, "servers keep to the protocol")
def read_overtakes_a_write(patch: pytest.MonkeyPatch) -> None:
    """A read is answered before an earlier write of the same connection."""
    serve = Dispatcher.serve

    def serve_first(self: Dispatcher, connection: Connection, frame: bytes) -> Served:
        queue = connection.queue
        pending, queue.pending = queue.pending, deque()
        served = serve(self, connection, frame)
        queue.pending.extendleft(reversed(pending))
        return served

    patch.setattr(Dispatcher, "serve", serve_first)


@bug(scenarios.IDLE_SESSIONS, "one pong per ping")
def ping_is_answered_twice(patch: pytest.MonkeyPatch) -> None:
    """The client takes the second answer for that of its next ping."""
    ping = ControlRequests._ping

    def ping_twice(self: ControlRequests, connection: Connection, xid: int, frame: bytes) -> None:
        ping(self, connection, xid, frame)
        ping(self, connection, xid, frame)

    patch.setattr(ControlRequests, "_ping", ping_twice)


@bug(scenarios.PIPELINES, "zxid of a session never falls")
def replies_carry_the_zxid_of_the_commit(patch: pytest.MonkeyPatch) -> None:
    """A client that moves to another server is told to know changes that it has not seen."""
    answer_of = ReplyQueue.answer_of

    def echo(self: ControlRequests, caller: Caller, xid: int, body: bytes) -> bytes:
        return reply_encoding.ok(xid, self._machine.applied_index + 1, body)

    def with_next_zxid(self: ReplyQueue, encode: Encode) -> Answer:
        return answer_of(self, lambda xid, zxid: encode(xid, zxid + 1))

    patch.setattr(ControlRequests, "_echo", echo)
    patch.setattr(ReplyQueue, "answer_of", with_next_zxid)


# -- the ends of sessions


@bug(scenarios.IDLE_RECONNECTS, "no lease ends while its holder believes in it")
def reconnecting_does_not_renew_the_session(patch: pytest.MonkeyPatch) -> None:
    """The session of a client that has just been accepted again expires."""
    patch.setattr(Leases, "renew", lambda self, session, ttl_ms, clock_ms: None)


@bug(scenarios.LOCK_EXPIRES, "every wait ends")
def expiry_is_not_reported(patch: pytest.MonkeyPatch) -> None:
    """Clients that wait for a lock are not notified when its holder's session expires."""

    def remove(self: Machine, path: str, zxid: int) -> None:
        parent_path = parent_of(path)
        self.tree.remove(path, parent_path, self.znodes[parent_path], zxid)
        self.indexes.contenders.removed.clear()

    patch.setattr(Machine, "_remove", remove)
