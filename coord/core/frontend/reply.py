"""The interface through which handlers outside of the frontend answer their requests.

A handler gets a `Request` and a `Reply`. It does one of three things:

* It raises `RequestRefused` or `MarshallingError` before it has changed anything.
* It answers before it returns.
* It keeps the `Reply`, and answers in a later turn. The writes behind the request then wait for that answer.

In each case, the frontend keeps the order of the connection's replies, limits their memory, and tells its listener.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Protocol

from coord.core.frontend import reply_encoding
from coord.core.frontend.connection import Connection, Observer, Pause, Slot
from coord.core.frontend.connections import Connections
from coord.core.frontend.flow.output import ClientOutput
from coord.core.frontend.flow.reply_queue import REFUSALS, Encode, ReplyQueue
from coord.core.frontend.operations import Operation
from coord.core.frontend.request import Caller, Request, RequestRefused
from coord.core.state.machine import Machine, OnOutcome
from coord_protocol.errors import Code

__all__ = ["Encode", "Handler", "Observer", "Reply", "ReplyContext", "RequestListener"]


class RequestListener(Protocol):
    """Learns about the requests that can change something, and about their replies."""

    def is_full(self) -> bool:
        """Return whether the listener has no room for another request. Audited requests then wait in the `Backlog`."""

    def on_request(self, caller: Caller, operation: Operation, frame: bytes) -> Observer | None:
        """Return the function that gets the reply to a request, or None if the request is of no interest.

        The frontend calls this once for each write, and for each request with a handler from another package. It also
        calls this for some other requests, such as a read that is refused in read-only mode.

        Some replies are never decided, for example because the server installs a snapshot.
        """


@dataclass(frozen=True, slots=True)
class ReplyContext:
    """The parts of a frontend that are needed to answer a request."""

    machine: Machine
    connections: Connections
    output: ClientOutput
    replies: ReplyQueue
    listener: RequestListener | None

    def reply_to(
        self, connection: Connection, operation: Operation, xid: int, frame: bytes, backend: object = None
    ) -> Reply:
        """Return the `Reply` for a request that is being served, and tell the listener about the request."""
        observer = None if self.listener is None else self.listener.on_request(connection.caller, operation, frame)
        return Reply(self, connection, xid, observer, backend)


class Reply:
    """The place of one request in its connection's order of replies. The request is answered exactly once."""

    def __init__(
        self,
        context: ReplyContext,
        connection: Connection,
        xid: int,
        observer: Observer | None = None,
        backend: object = None,
    ) -> None:
        self._context = context
        self._connection = connection
        self._xid = xid
        self._observer = observer
        self._backend = backend
        self._slot: Slot | None = None
        """The request's slot. A request that is answered before its handler returns needs none."""
        self._is_answered = False

    def run(self, handler: Handler, request: Request) -> None:
        """Call the handler of the request, and reserve the request's slot unless the handler has answered."""
        try:
            handler(request, self)
        except REFUSALS as error:
            self.refuse(error)
        if not self._is_answered and self._slot is None:
            weight = len(request.frame)
            self._slot = self._context.replies.reserve(
                self._connection, self._xid, weight=weight, backend=self._backend
            )

    def answer(self, encode: Encode) -> None:
        """Answer with the frame that `encode` returns. `encode` is called when all earlier replies are sent. If a
        listener observes the request, `encode` is also called at once."""
        assert not self._is_answered, "a request is answered once"
        self._is_answered = True
        replies = self._context.replies
        if self._observer is not None:
            self._observer(encode(self._xid, self._context.machine.applied_index), 0)
        if self._slot is None:
            replies.answer_in_order(self._connection, self._xid, encode, self._backend)
        else:
            replies.settle(self._slot, replies.answer_of(encode))

    def succeed(self, body: bytes = b"") -> None:
        """Answer with success. `body` is the encoded record of the reply."""
        self.answer(partial(reply_encoding.ok, body=body))

    def fail(self, code: Code, text: str = "") -> None:
        """Answer with an error. The client gets `text` only with coord's own error codes."""
        self.refuse(RequestRefused(code, text))

    def refuse(self, error: Exception) -> None:
        """Answer with an error that a handler has raised."""
        self.answer(self._context.replies.encode_refusal(self._connection.caller, error))

    def disconnect(self) -> None:
        """Close the connection, because this server cannot serve the request now. The client tries another server."""
        self._connection.pause(Pause.ENDING)
        self.fail(Code.CONNECTION_LOSS)
        self._context.connections.close_if_finished(self._connection)

    def answer_when_current(self, encode: Encode) -> None:
        """Call `answer` when this server has applied all entries that are committed now. This takes a quorum round.

        Only the handler itself may call this, once.
        """
        assert self._slot is None, "only a running handler waits for a quorum round, and only once"
        self._slot = self._context.replies.reserve(self._connection, self._xid, backend=self._backend)
        self._context.replies.when_current(self._slot, partial(self.answer, encode))

    def propose(self, command: bytes, on_outcome: OnOutcome) -> None:
        """Propose a command in the order of the connection's writes. Only the handler itself may call this, once.

        This does not answer the request: the handler does that in `on_outcome`, or later.
        """
        assert self._slot is None, "only a running handler proposes, and only once"
        proposal = command, on_outcome
        self._slot = self._context.replies.reserve(
            self._connection, self._xid, backend=self._backend, proposal=proposal
        )


Handler = Callable[[Request, Reply], None]
"""Serves a request. The docstring of this module has the rules."""
