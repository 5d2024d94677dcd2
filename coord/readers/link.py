"""The main process's end of the links to its readers: what it sends, and how far each reader lags."""

from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from coord.readers.messages import Congested, Delegate, Fire, Probe, ProbeReply, ToMain, ToReader
from coord.tree.watches import Change

PROBE_INTERVAL: Final = 0.25
"""Seconds between two probes."""
PROBE_BYTES: Final = 1024 * 1024
"""Bytes of the stream after which there is an additional probe."""

# Lag is counted in probe intervals in which the main process ran. So a pause of the machine replaces no reader.
SLOW_TICKS: Final = 2
"""Lag, in probe intervals, from which a reader gets no new clients."""
MAX_LAG_TICKS: Final = 20
"""Lag, in probe intervals, at which a reader is replaced: 5 s."""

WINDOW_BYTES: Final = 4 * PROBE_BYTES
"""Unhandled bytes of delegated replies above which proxies are paused. The same number of other unhandled bytes marks a
reader as overloaded. The two windows are separate, so that neither kind of bytes starves the other kind."""
WORKING_TICKS: Final = 3
"""Number of probe intervals for which a reader counts as working after it has answered a probe. After that time, no
batch waits for the reader."""

MAX_LAG_BYTES: Final = 128 * 1024 * 1024
"""Unhandled bytes of the stream at which a reader is replaced. The longest entry batch has half this size."""

MAX_DELEGATED_BYTES: Final = 4 * 1024 * 1024
"""Bytes of delegated requests after which a reader takes nothing from its clients, until the main process has
emptied the reader's inbox."""

MESSAGE_BYTES: Final = 256
"""Bytes that are counted for each message of a reader, in addition to its commands or its request."""

_PROBE: Final = Probe().encode()


class _SentProbe(NamedTuple):
    """A probe that the reader has not answered yet."""

    tick: int
    position: int
    """Bytes of the stream before the probe."""
    answers: int
    """The part of these bytes that `add_answer` has added."""
    extensions: int
    """Number of calls of `extend_deadline` before the probe."""


class ReaderLink:
    """The stream to one reader, and the messages from that reader."""

    def __init__(self, send: Callable[[bytes], None], stop: Callable[[str], None]) -> None:
        """`send` sends whole frames. `stop` ends the reader; it is called at most once, with the reason."""
        self._send = send
        self._stop = stop
        self.is_closed = False
        self.has_clients = False
        """Whether the stream is sent after each turn. Otherwise it is sent with the probes, so that an unused reader
        delays no write. The owner of the sockets sets this flag, and then calls `flush`."""
        self.inbox: deque[ToMain] = deque()
        """Messages of the reader's clients. They wait here while the main process is congested."""
        self._unsent: list[bytes] = []
        self._probes: deque[_SentProbe] = deque()
        self._tick = 0
        """Number of probe intervals so far."""
        self._answered_tick = 0
        """Value of `_tick` when the reader last answered a probe."""
        self._excused_until = 0
        """Value of `_tick` from which the reader's lag counts, if `extend_deadline` has moved it."""
        self._extensions = 0
        """Number of calls of `extend_deadline`."""
        self._has_backlog = False
        """`ProbeReply.has_backlog` of the newest answer."""
        self._delegated = 0
        """Bytes of delegated requests since `inbox` was last empty."""
        self._is_congested = False
        self.answer_bytes = 0
        """Bytes of all `ProxyOutput` messages that were added to the stream."""
        self._answers_handled = 0
        """The part of `answer_bytes` that the reader has confirmed."""
        self._added = self._probed = self._handled = 0
        """Positions in the stream, in bytes: its end, the newest probe, and the newest answered probe."""

    @property
    def lag_bytes(self) -> int:
        """Bytes of the stream that the reader has not confirmed."""
        return self._added - self._handled

    @property
    def lag_ticks(self) -> int:
        """Age of the oldest unanswered probe, in probe intervals."""
        return self._tick - self._probes[0].tick if self._probes else 0

    @property
    def takes_clients(self) -> bool:
        """Whether the reader keeps up well enough to get new clients."""
        return not self.is_closed and self.lag_ticks < SLOW_TICKS

    @property
    def has_many_answers(self) -> bool:
        """Whether more than `WINDOW_BYTES` of replies are unconfirmed, so that the reader's proxies must pause."""
        return self.answer_bytes - self._answers_handled > WINDOW_BYTES

    @property
    def is_overloaded(self) -> bool:
        """Whether the reader works, but more slowly than the main process, because of large writes or many events."""
        is_full = self.lag_bytes - (self.answer_bytes - self._answers_handled) > WINDOW_BYTES
        is_behind = is_full or (self._has_backlog and self.lag_ticks >= SLOW_TICKS)
        return is_behind and not self.is_closed and self._tick - self._answered_tick < WORKING_TICKS

    def receive(self, message: ToMain) -> None:
        """Take a message of the reader. A turn of the replica must follow."""
        if type(message) is ProbeReply:
            probe = self._probes.popleft()
            self._handled, self._answers_handled = probe.position, probe.answers
            self._answered_tick, self._has_backlog = self._tick, message.has_backlog
            self._excused_until = min(self._excused_until, self._tick + self._extensions - probe.extensions)
        else:
            self.inbox.append(message)
            if type(message) is Delegate:
                self._delegated += MESSAGE_BYTES + len(message.data)

    def add(self, frame: bytes) -> None:
        """Add an encoded message to the stream."""
        if self.is_closed:
            return
        self._unsent.append(frame)
        self._added += len(frame)
        if self.lag_bytes > MAX_LAG_BYTES:
            self.close(f"it lagged by more than {MAX_LAG_BYTES >> 20} MiB")

    def add_answer(self, frame: bytes) -> None:
        """Add an encoded `ProxyOutput` to the stream."""
        self.answer_bytes += len(frame)
        self.add(frame)

    def end_turn(self) -> None:
        """Send what the turn has added to the stream, if the reader needs it now."""
        if self._delegated:
            self._limit_inbox()
        if self._added - self._probed >= PROBE_BYTES:
            self._probe()
        elif self.has_clients:
            self.flush()

    def extend_deadline(self) -> None:
        """Give the reader one more probe interval, because the main process has spent this interval on a single batch.
        The reader may be able to begin that batch only afterwards (`Apply.has_answers`)."""
        self._extensions += 1
        self._excused_until = max(self._excused_until, self._tick) + 1

    def tick(self) -> None:
        """Send a probe, or close the link of a reader that has not answered for too long."""
        self._tick += 1
        if min(self.lag_ticks, self._tick - self._excused_until) < MAX_LAG_TICKS:
            self._probe()
        else:
            self.close(f"it hung or lagged for {MAX_LAG_TICKS * PROBE_INTERVAL:g} s")

    def flush(self) -> None:
        """Send the stream. Within a turn, this is allowed only after the index of its batches is published."""
        if self._unsent:
            unsent, self._unsent = self._unsent, []
            self._send(b"".join(unsent))

    def close(self, reason: str) -> None:
        """End the reader. Its commands in the main process's command queue are still applied."""
        if not self.is_closed:
            self.is_closed = True
            self._unsent.clear()
            self.inbox.clear()
            self._stop(reason)

    def _limit_inbox(self) -> None:
        if not self.inbox:
            self._delegated = 0
        if self._is_congested != (self._delegated > MAX_DELEGATED_BYTES):
            self._is_congested = not self._is_congested
            self.add(Congested(self._is_congested).encode())

    def _probe(self) -> None:
        self._probes.append(_SentProbe(self._tick, self._added, self.answer_bytes, self._extensions))
        self._probed = self._added
        self.add(_PROBE)
        self.flush()


class ReaderLinks:
    """The links to all readers of a server."""

    def __init__(self) -> None:
        self.attached: list[ReaderLink] = []
        """The links in the order in which they were attached. A closed link stays here until `remove_closed`."""

    def broadcast(self, message: ToReader) -> None:
        """Add a message to the stream of each reader."""
        frame = message.encode()
        for link in self.attached:
            link.add(frame)

    def fire(self, change: Change) -> None:
        """Tell each reader to fire its watches for a change outside of the log."""
        self.broadcast(Fire(change))

    def remove_closed(self) -> list[ReaderLink]:
        """Remove and return the closed links."""
        closed = [link for link in self.attached if link.is_closed]
        self.attached = [link for link in self.attached if not link.is_closed]
        return closed
