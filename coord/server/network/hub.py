"""The hub serves all sockets of a server in one task. It waits for them together, and handles those that are ready.

One task per connection would be slower: 9.5 k echoes/s with a trio stream and task each, 108 k/s with the hub (measured
on one core with 64 connections). The hub can wait for a whole poller in trio (`coord.platform.poll`), so nurseries,
cancellation and timers work as usual.

The hub has two sets of descriptors. The inner set contains the listeners and all clients. The outer set contains the
links to other members, the wake-up signal, and the inner set as one descriptor (`_Gate`). A turn that must not read
from clients (back-pressure) ignores the inner set.

Sleeping in trio costs about 50 µs of CPU time for each wake-up. A server that was just busy is usually busy again
within a fraction of a millisecond, so the hub first waits in its own poller, for at most `LINGER`. An idle server
always sleeps in trio.
"""

import math
from collections import deque
from collections.abc import Callable, Sequence

import trio

from coord.core.config import Limits
from coord.core.frontend.inputs import NO_REPLIES, Replies
from coord.core.raft.types import MemberId
from coord.core.replica.inputs import Input
from coord.core.replica.messages import PeerMessage
from coord.platform.clock import monotonic
from coord.platform.poll import Wakeup
from coord.server.network.acceptor import Acceptor
from coord.server.network.clients import ClientSockets
from coord.server.network.peers import PeerSockets
from coord.server.network.poll import Poll
from coord.server.security.certificates import Certificates

MAX_TURN_BYTES = 1024 * 1024
"""Limit for the input from clients in one turn. A megabyte of 150-byte writes is 7,000 commands, about 100 ms of work:
enough for efficient batches, but not so much that heartbeats are late."""

LINGER = 0.003
"""Seconds after the last input for which the hub waits in its own poller, instead of sleeping in trio."""

YIELD_INTERVAL = 0.020
"""Seconds after which a busy hub lets other trio tasks run, such as those for signals and for dialling members."""


class InputQueue:
    """Inputs for the next turn that are not read from a socket. The hub takes them."""

    def __init__(self) -> None:
        self.posted: deque[Input] = deque()
        self.signal = Wakeup()
        self.is_awaited = False
        """Whether the hub waits for input, so that `post` must wake it."""

    def post(self, item: Input) -> None:
        """Add an input to the next turn's batch. Other tasks and threads may call this method."""
        self.posted.append(item)
        if self.is_awaited:
            self.signal.set()

    def close(self) -> None:
        self.signal.close()

    def on_readable(self, batch: list[Input]) -> int:
        self.signal.clear()
        return 0

    def on_writable(self) -> int:
        raise AssertionError("the wake-up signal is never registered for writing")


class SocketHub:
    """All sockets of a server. Implements `coord.server.driver.Hub`."""

    def __init__(
        self,
        limits: Limits,
        inputs: InputQueue,
        answer_word: Callable[[bytes], bytes],
        certificates: Certificates | None = None,
    ) -> None:
        """`answer_word` returns the answer to a four-letter word. Clients may use TLS only with `certificates`."""
        self._inputs = inputs
        self._poll: Poll[list[Input]] = Poll()
        """The outer set of descriptors. It is read in every turn, also under back-pressure."""
        self.clients = ClientSockets(limits, answer_word, certificates, inputs.posted.append)
        self.acceptor = Acceptor(self.clients)
        self.peers = PeerSockets(self._poll, inputs.post)
        self._gate = _Gate(self.clients.poll)
        self._poll.add(self.clients.poll.poller, self._gate)
        self._poll.add(inputs.signal, inputs)
        self._busy_until = 0.0
        """End of the hub's linger period: see `LINGER`."""
        self._yielded_at = 0.0
        """Time at which other trio tasks last had a chance to run."""

    async def gather(self, until: float, take_clients: bool) -> Sequence[Input]:
        """Return the inputs of the next turn: see `coord.server.driver.Hub.gather`."""
        batch: list[Input] = []
        now = monotonic()
        if now - self._yielded_at > YIELD_INTERVAL:
            await trio.lowlevel.checkpoint()
            self._yielded_at = now

        # The hub has timers of its own, which may end the wait earlier.
        until = min(until, self.clients.close_overdue(now))
        if self.acceptor.paused:
            until = min(until, self.acceptor.resume_if_due(now))

        # Take what is ready. A hub that was just busy waits briefly in its own poller, which is cheaper than trio.
        self._gate.is_open = take_clients
        is_lingering = now < self._busy_until and now < until
        self._collect(batch, min(until - now, LINGER) if is_lingering else 0.0)
        if not batch and until > monotonic():
            await self._sleep(until)
            self._collect(batch, wait=0.0)

        if batch:
            self._busy_until = monotonic() + LINGER
        return batch

    def send(self, messages: Sequence[tuple[MemberId, Sequence[PeerMessage]]]) -> None:
        for member, parts in messages:
            self.peers.send(member, parts)

    def reply(self, replies: Replies) -> None:
        if replies is NO_REPLIES:
            return
        if not self._gate.is_open:
            # A closed gate reports no writable sockets. Without this step, a client that reads its replies could reach
            # the limit for unread output.
            self.clients.flush(connection for connection, _ in replies.chunks)
        self.clients.reply(replies)

    def close(self) -> None:
        """Close all connections, and the queue of inputs. Unsent output is dropped."""
        self.clients.close()
        self.peers.close()
        self._poll.close()
        self._inputs.close()

    def _collect(self, batch: list[Input], wait: float) -> None:
        """Wait up to `wait` seconds for inputs and add them to `batch`, without yielding to trio.

        As in `_sleep`, `is_awaited` is set before `posted` is checked, so an input from another thread is not missed.
        """
        posted = self._inputs.posted
        self._inputs.is_awaited = wait > 0.0
        try:
            self._poll.dispatch(batch, 0.0 if posted else wait, math.inf)
        finally:
            self._inputs.is_awaited = False
        while posted:
            batch.append(posted.popleft())

    async def _sleep(self, until: float) -> None:
        """Wait in trio until a socket is ready, an input is posted, or the clock reads `until`."""
        if not self._gate.is_open:
            # Unread requests would end the sleep at once, so leave the clients out until it is over.
            self._poll.remove(self.clients.poll.poller)

        self._inputs.is_awaited = True
        try:
            if not self._inputs.posted:
                with trio.move_on_after(max(0.0, until - monotonic())):
                    await self._poll.wait()
        finally:
            self._inputs.is_awaited = False
            self._yielded_at = monotonic()
            if not self._gate.is_open:
                self._poll.add(self.clients.poll.poller, self._gate)


class _Gate:
    """The inner set of descriptors as one source of the outer set. While the gate is closed, the hub reads nothing from
    clients and accepts no connections."""

    def __init__(self, clients: Poll[list[Input]]) -> None:
        self.is_open = True
        self._clients = clients

    def on_readable(self, batch: list[Input]) -> int:
        return self._clients.dispatch(batch, wait=0.0, limit=MAX_TURN_BYTES) if self.is_open else 0

    def on_writable(self) -> int:
        raise AssertionError("the gate is never registered for writing")
