"""The backend of a reader for everything that only the main process has: Raft, the disk, and the data of backends."""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from coord.frontend.backend import Backend
from coord.frontend.inputs import ConnectionId
from coord.frontend.reply import Reply
from coord.frontend.request import Caller, Request
from coord.readers.messages import CloseProxy, Delegate, Describe, ProxyDrained, ProxyOutput, ToMain
from coord_protocol.frames import REPLY_ZXID, frame
from coord_protocol.requests import OpCode

_MISSED_EVENT: Final = (-1).to_bytes(8, signed=True)
"""Zxid of the events of a setWatches. The xid cannot identify these events, because a client may choose any xid for a
request."""


class _Delegated(NamedTuple):
    reply: Reply
    may_overtake: bool
    """Whether the request was passed on while earlier requests of its connection waited for the log."""


@dataclass(slots=True)
class _Proxy:
    """A connection's proxy in the main process, as the reader knows it."""

    caller: Caller | None = None
    """The client as it was last described to the main process."""
    unanswered: deque[_Delegated] = field(default_factory=deque)


class RemoteBackend(Backend):
    """Passes requests to the main process, and relays their replies.

    It is mounted for each subtree whose backend has data of its own, and for each request type that needs the replica.
    All these requests keep their order in the same way as the writes to such a subtree.
    """

    view = None
    has_own_data = True

    def __init__(self, send: Callable[[ToMain], None], on_status: Callable[[], None]) -> None:
        """`on_status` is called for each status request, so that the reader can send new statistics before it."""
        self._send = send
        self._on_status = on_status
        self._proxies: dict[ConnectionId, _Proxy] = {}

    def serve(self, request: Request, reply: Reply) -> None:
        self._delegate(request, _Delegated(reply, may_overtake=False))

    def serve_at_once(self, request: Request, reply: Reply) -> None:
        """A `Handler` for a request that changes nothing, and therefore need not wait for earlier requests."""
        self._delegate(request, _Delegated(reply, may_overtake=True))

    def _delegate(self, request: Request, unanswered: _Delegated) -> None:
        caller = request.caller
        proxy = self._proxies.get(caller.connection)
        if proxy is None:
            proxy = self._proxies[caller.connection] = _Proxy()
        if caller != proxy.caller:
            proxy.caller = replace(caller)  # a copy, because authentication changes the caller
            self._send(Describe(caller))
        if request.opcode == OpCode.STATUS:
            self._on_status()
        self._send(Delegate(caller.connection, frame(request.frame)))
        proxy.unanswered.append(unanswered)

    def on_answer(self, answer: ProxyOutput) -> None:
        """Relay the output of a proxy. The main process answers the requests of a proxy in their order."""
        proxy = self._proxies.get(answer.connection)
        if proxy is None:
            return
        reply, may_overtake = proxy.unanswered[0]
        reply.hold_next_output(answer.gate, is_full=answer.is_full)
        if answer.data[REPLY_ZXID] == _MISSED_EVENT:
            reply.relay_events(answer.data)
            return
        proxy.unanswered.popleft()
        if may_overtake:
            reply.answer(partial(_with_zxid, answer.data))
        else:
            reply.relay(answer.data)

    def on_drained(self, connection: ConnectionId) -> None:
        """Tell the proxy of a connection, if it has one, that the client has read all its output."""
        if connection in self._proxies:
            self._send(ProxyDrained(connection))

    def on_closed(self, connection: ConnectionId) -> None:
        """Close the proxy of a connection, if it has one."""
        if self._proxies.pop(connection, None) is not None:
            self._send(CloseProxy(connection))


def _with_zxid(reply: bytes, xid: int, zxid: int) -> bytes:
    """Return a reply with another zxid. The reply may have waited for later entries, and the zxids of a connection's
    replies must never decrease."""
    return reply[: REPLY_ZXID.start] + zxid.to_bytes(8) + reply[REPLY_ZXID.stop :]
