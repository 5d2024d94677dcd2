"""Requests about the connection itself: ping, sync, setWatches and closeSession."""

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Final

from msgspec.structs import replace

from coord.core.frontend import reply_encoding
from coord.core.frontend.connection import Connection, Pause, Phase, Slot
from coord.core.frontend.flow.backlog import Backlog
from coord.core.frontend.flow.reply_queue import REFUSALS
from coord.core.frontend.handlers.reads import ReadHandler
from coord.core.frontend.reply import ReplyContext
from coord.core.frontend.request import BODY, Caller
from coord.core.frontend.sessions.keep_alives import KeepAlives
from coord.core.frontend.subtrees.mounted import MountedRequests
from coord.core.frontend.subtrees.router import Router
from coord.core.frontend.turn.clock import TurnClock
from coord.core.state.log import command_bodies as bodies
from coord.core.state.log import commands
from coord.core.state.outcomes import Outcome
from coord.core.state.znodes.znode import Znode
from coord_protocol.frames import PING_XID
from coord_protocol.requests import OpCode, SyncRequest

ConnectionHandler = Callable[[Connection, int, bytes], None]
"""Serves a request that changes the state of its connection: (connection, xid, frame). It may raise one of the
`REFUSALS` before it has changed anything."""

_UNSEEN_ZXID: Final = 1 << 62
"""A zxid that is higher than any zxid that a client can have seen."""


class ControlRequests:
    """Handlers for the requests that keep a connection and its session going."""

    def __init__(
        self,
        clock: TurnClock,
        context: ReplyContext,
        backlog: Backlog,
        keep_alives: KeepAlives,
        router: Router,
        mounted: MountedRequests,
        reads: ReadHandler,
    ) -> None:
        self._clock = clock
        self._machine = context.machine
        self._connections = context.connections
        self._output = context.output
        self._replies = context.replies
        self._backlog = backlog
        self._keep_alives = keep_alives
        self._router = router
        self._mounted = mounted
        self._reads = reads
        self.handlers: Mapping[int, ConnectionHandler] = {
            OpCode.PING: self._ping,
            OpCode.SYNC: self._sync,
            OpCode.SET_WATCHES: partial(self._set_watches, OpCode.SET_WATCHES),
            OpCode.SET_WATCHES2: partial(self._set_watches, OpCode.SET_WATCHES2),
            OpCode.CLOSE_SESSION: self._close_session,
        }

    def _ping(self, connection: Connection, xid: int, frame: bytes) -> None:
        """Reply to a ping.

        coord's SDK takes the reply as proof that the log has recorded this ping, so `KeepAlives` sends it after that.
        ZooKeeper's clients take it like any other reply, so it need not wait for the log: these clients are served as
        usual while a leader is being replaced.
        """
        if connection.phase is not Phase.OPEN:
            self._replies.answer_in_order(connection, PING_XID, reply_encoding.ok)
        elif connection.caller.has_extensions:
            connection.liveness.pings += 1
            self._keep_alives.touch(connection)
        else:
            self._keep_alives.answer_pings(connection, 1)

    def _sync(self, connection: Connection, xid: int, frame: bytes) -> None:
        """Reply when this server has applied all entries that are committed now. The reply repeats the path."""
        _, end = SyncRequest.decode_from(frame, BODY)
        slot = self._replies.reserve(connection, xid, frame=frame[BODY:end], weight=end)
        self._replies.when_current(slot, partial(self._replies.settle, slot, self._echo))

    def _echo(self, caller: Caller, xid: int, body: bytes) -> bytes:
        return reply_encoding.ok(xid, self._machine.applied_index, body)

    def _set_watches(self, opcode: int, connection: Connection, xid: int, frame: bytes) -> None:
        """Set the watches of a client that has reconnected, and send the events that it has missed before the reply."""
        assert not connection.queue.pending, "a setWatches is served only when all earlier requests are answered"
        self._backlog.serve_in_steps(connection, self._set_watches_in_steps(opcode, connection, xid, frame), len(frame))

    def _set_watches_in_steps(self, opcode: int, connection: Connection, xid: int, frame: bytes) -> Iterator[None]:
        """Serve a setWatches in steps. A client may have 100,000 watches, which take too long for one turn."""
        find = partial(self._find_watched, connection)
        try:
            for events in self._reads.restore_watches(connection.caller, opcode, frame, find):
                if events:
                    self._output.enqueue(connection, events)
                yield
        except REFUSALS as error:
            self._replies.send_failure(connection, xid, error)
        else:
            self._output.enqueue(connection, reply_encoding.ok(xid, self._machine.applied_index))

    def _find_watched(self, connection: Connection, path: str) -> Znode | None:
        """Return the znode that a client's watch is compared with.

        In a subtree with a backend, this may also close a gate, so that no event reveals a change before it is stable.
        """
        route = self._router.route(path) if self._router.has_mounts else None
        if route is None:
            return self._machine.znodes.get(path)

        gates = self._output.gates
        gates.close(connection, gates.barrier.gate_for_znode(path))
        znode = self._mounted.views[route.backend].find(path)
        if znode is None or not route.backend.has_own_data:
            return znode
        # The zxids of a backend's own znodes do not tell whether the client has seen their last change, so the client
        # always gets an event, and reads the znode again.
        return replace(znode, mzxid=_UNSEEN_ZXID, pzxid=_UNSEEN_ZXID)

    def _close_session(self, connection: Connection, xid: int, frame: bytes) -> None:
        if connection.phase is not Phase.OPEN:  # the log does not know the placeholder session of a read-only client
            self._replies.end(connection, xid, reply_encoding.ok)
            return

        assert Pause.ENDING not in connection.pauses, "a connection that is ending serves no further request"
        connection.pause(Pause.ENDING)
        slot = Slot(connection, xid, self._clock.now)
        connection.queue.pending.append(slot)
        command = commands.encode(bodies.CloseSession(), connection.caller.session, connection.caller.epoch)
        self._replies.propose(slot, command, partial(self._on_session_closed, slot))

    def _on_session_closed(self, slot: Slot, zxid: int, outcome: Outcome) -> None:
        """Reply to a closeSession, after the replies to all earlier requests. `ReplyQueue` then closes the
        connection."""
        connection = slot.connection
        gates = self._output.gates

        if outcome is not None:  # the session has expired, or has moved to another connection
            self._connections.close(connection)
        elif connection.phase is Phase.OPEN:
            # The session has lived until now. No keep-alive can confirm that any more, so the output that waits for
            # one, such as the reply to a ping just before this request, is released here.
            connection.liveness.confirmed_request_at = self._clock.now
            self._output.release_held(connection)
            # Otherwise `Connections.close_departed` would close the connection while a reply may still wait.
            self._connections.by_session.pop(connection.caller.session, None)
            gates.close(connection, gates.barrier.gate_for_write(zxid))  # the command has deleted ephemeral znodes
            self._replies.settle(slot, self._replies.answer_of(partial(reply_encoding.done, outcome=outcome)))
