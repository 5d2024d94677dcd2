"""Read-only mode: a server that knows no leader serves possibly stale data to clients that accept it.

A client accepts this in its handshake. ZooKeeper clients take any answer to the handshake as proof that their session
is alive, and with it their locks: kazoo changes from SUSPENDED to CONNECTED, and Curator reports a connection, too. But
only a quorum knows whether a session is alive, and it may already have given the session's locks to another client. The
answer therefore depends on the session:

  no session            The client holds nothing. It gets a session id that no other server knows, and may be answered.
  a session             The client waits without an answer, as at any server without a leader. It must not be told that
                        its session has expired either: without a quorum, sessions do not expire. ZooKeeper refuses such
                        clients, too (ZOOKEEPER-3863). A client that prefers to read can start a new session.
  a session of a        The client never held anything. It gets another such session here, and a real one from a server
  read-only server      with a leader. So kazoo, which presents this session there, need not report an expired session.

When there is a leader again, read-only connections are closed, as ZooKeeper does. The clients reconnect at once and get
full service. Without this, kazoo might never reconnect: it looks for a better server by itself, but only asks the first
one in its list.
"""

from collections.abc import Iterable, Mapping
from functools import partial
from math import inf

from coord.config import ReplicaConfig
from coord.frontend.connection import Connection, Local, Phase
from coord.frontend.connections import Connections
from coord.frontend.operators import Handler, Serve
from coord.frontend.reads import paths_read
from coord.frontend.replies import ReplyQueue
from coord.frontend.writes import is_crdt_write
from coord.raft import MemberId
from coord.tree.machine import Machine
from coord_protocol.errors import Code
from coord_protocol.frames import PING_XID
from coord_protocol.requests import ConnectRequest, OpCode

# Election timeouts without a leader until the mode begins. An election takes a round trip, plus one or two timeouts for
# each split vote. Four timeouts are 2 s, the same as in ZooKeeper.
PATIENCE = 4

# Remaining times of leases depend on the lease clock, which does not advance without a leader, so they would be wrong.
_NOT_TOLD = OpCode.LEASE_INFO, OpCode.LEASE_LIST

_AS_WITH_LEADER = OpCode.AUTH, OpCode.SASL, OpCode.SET_WATCHES, OpCode.SET_WATCHES2, OpCode.FRESHNESS, OpCode.STATUS


class ReadOnly:
    def __init__(
        self,
        config: ReplicaConfig,
        machine: Machine,
        connections: Connections,
        replies: ReplyQueue,
        local: Mapping[int, Local],
        writes: Iterable[int],
        special: Mapping[int, Handler],
        read_crdt: Serve,
        write_crdt: Serve,
    ) -> None:
        """`local`, `writes`, `special`: the three kinds of requests, as they are served with a leader."""
        self._is_configured = config.read_only_mode
        self._timeout = PATIENCE * config.raft.election_timeout
        self._read_crdt = read_crdt
        self._write_crdt = write_crdt
        self._machine = machine
        self._connections = connections
        self._replies = replies
        self._alone_since = connections.now
        """Time since when no leader is known; infinity while there is a leader."""
        self._has_begun = False
        """Whether clients that had arrived before the mode began have been served."""
        self._served: list[Connection] = []
        self._silent_at = inf
        """Earliest time at which one of `_served` may have been silent for its session timeout."""
        self.handlers: Mapping[int, Handler] = {
            **{op: partial(self._read, answer, op) for op, answer in local.items()},
            **{op: partial(self._write, op) for op in (*writes, *special, *_NOT_TOLD)},
            **{op: handler for op, handler in special.items() if op in _AS_WITH_LEADER},
            OpCode.PING: self._ping,
            OpCode.CLOSE_SESSION: self._close_session,
        }

    # -- begin and end of the mode

    @property
    def _patience(self) -> float:
        """Seconds without a leader until the mode begins. Some policies need the mode, also if it is off."""
        policies = self._machine.tree.policies
        is_needed = policies is not None and (policies.types or policies.stale_count)
        return self._timeout if self._is_configured or is_needed else inf

    @property
    def is_on(self) -> bool:
        """Whether read-only clients are served. Always False while the server knows no cluster: on a new server, and on
        one that was started without the others and has no snapshot, as only a quorum knows which entries of its log are
        committed."""
        return self._connections.now >= self._alone_since + self._patience and self._machine.cluster is not None

    def leader_is(self, leader: MemberId | None) -> None:
        """Handle a change of the leader. Must be called when another leader is known, or none any more."""
        if leader is None:
            self._alone_since = min(self._alone_since, self._connections.now)
            return
        self._alone_since = inf
        self._has_begun = False
        for connection in self._served:
            self._connections.close(connection)
        self._served, self._silent_at = [], inf

    def next_deadline(self) -> float:
        has_handshakes = self._connections.arriving or self._connections.accepting_read_only
        if self._has_begun or not has_handshakes or self._machine.cluster is None:
            return self._silent_at
        return min(self._silent_at, self._alone_since + self._patience)

    # -- connections

    def takes(self, connection: Connection, request: ConnectRequest) -> bool:
        """Answer the handshake if the mode is on for this client. Return whether it is."""
        if not self.is_on or not request.read_only or not self._connections.is_newcomer(request):
            return False
        self._welcome(connection, request)
        return True

    def tick(self) -> None:
        """Serve clients that waited for the mode, and disconnect silent ones. Called in each turn without a leader."""
        if not self._has_begun and self.is_on:
            self._has_begun = True
            for connection, request in list(self._connections.accepting_read_only.values()):
                if self.takes(connection, request):
                    self._connections.arriving.pop(connection.id, None)
        if self._connections.now >= self._silent_at:
            self._close_silent()

    def _welcome(self, connection: Connection, request: ConnectRequest) -> None:
        if request.last_zxid_seen > self._machine.applied_index:
            self._connections.close(connection)  # as ZooKeeper does: another server may have newer data
            return
        self._connections.serve_read_only(connection)
        self._served.append(connection)
        self._silent_at = min(self._silent_at, _silent_at(connection))

    def _close_silent(self) -> None:
        """Close connections of silent clients. No quorum expires these sessions, and in a partition clients disappear
        without closing their connection."""
        for connection in self._served:
            if _silent_at(connection) <= self._connections.now:
                self._connections.close(connection)
        self._served = [connection for connection in self._served if connection.phase is Phase.READ_ONLY]
        self._silent_at = min(map(_silent_at, self._served), default=inf)

    # -- requests

    def _read(self, answer: Local, op: int, connection: Connection, xid: int, frame: bytes) -> None:
        policies = self._machine.tree.policies
        if policies is not None:
            paths = paths_read(op, frame)
            if policies.need_quorum(paths):
                self._replies.refuse(connection, xid, int(Code.NOT_READ_ONLY))
                return
            if any(map(policies.is_crdt, paths)):
                self._read_crdt(op, connection, xid, frame)
                return
        self._replies.answer_in_turn(connection, xid, answer, frame)

    def _write(self, op: int, connection: Connection, xid: int, frame: bytes) -> None:
        if op == OpCode.CRDT or is_crdt_write(self._machine.tree, op, frame):
            self._write_crdt(op, connection, xid, frame)
        else:
            self._replies.refuse(connection, xid, int(Code.NOT_READ_ONLY))

    def _ping(self, connection: Connection, xid: int, frame: bytes) -> None:
        self._replies.settle_at_once(connection, PING_XID)

    def _close_session(self, connection: Connection, xid: int, frame: bytes) -> None:
        self._replies.settle_at_once(connection, xid)
        self._connections.close(connection)


def _silent_at(connection: Connection) -> float:
    """Return the time at which the client will have been silent for its session timeout."""
    return connection.touched_at + connection.timeout_ms / 1000
