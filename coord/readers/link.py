"""The member's end of the link to one reader: what it sends, and how far the reader lags."""

from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from coord.readers.messages import Congested, Delegate, Probe, ProbeReply, ToMember

PROBE_INTERVAL: Final = 0.25  # seconds
PROBE_BYTES: Final = 1024 * 1024
"""Bytes of the stream after which there is an additional probe."""

# Lag is counted in probe intervals in which the member ran, so a pause of the whole machine replaces no reader.
SLOW_TICKS: Final = 2
"""Lag from which a reader gets no new clients."""
MAX_LAG_TICKS: Final = 20
"""Lag at which a reader is replaced: 5 s."""

WINDOW_BYTES: Final = 4 * PROBE_BYTES
"""Unhandled bytes of answers above which proxies are halted. The same number of other bytes overloads a reader. The
two windows are separate, so that neither kind starves the other."""
WORKING_TICKS: Final = 3
"""Probe intervals after an answer in which a reader counts as working. After them, no batch waits for it."""

MAX_LAG_BYTES: Final = 128 * 1024 * 1024
"""Unhandled bytes of the stream at which a reader is replaced. The longest entry batch has half as many."""

MAX_DELEGATED_BYTES: Final = 4 * 1024 * 1024
"""Delegated requests after which a reader takes nothing from its clients until the member has emptied its inbox."""

MESSAGE_BYTES: Final = 256
"""Bytes that a message of a reader counts as, in addition to its commands or its request."""

_PROBE: Final = Probe().encode()


class _Unanswered(NamedTuple):
    tick: int
    position: int
    """Bytes of the stream before the probe."""
    answers: int
    """The part of these bytes that `add_answer` has added."""
    extensions: int
    """Number of calls of `extend_deadline` before the probe."""


class ReaderLink:
    def __init__(self, send: Callable[[bytes], None], stop: Callable[[str], None]) -> None:
        """`send` sends whole frames. `stop` ends the reader; it is called at most once, with the reason."""
        self._send = send
        self._stop = stop
        self.is_closed = False
        self.has_clients = False
        """Whether the stream is sent after each turn. Otherwise it is sent with the probes, so that an unused reader
        delays no write. The owner of the sockets sets it, and then calls `flush`."""
        self.inbox: deque[ToMember] = deque()
        """Messages of the reader's clients. They wait here while the member is congested."""
        self._unsent: list[bytes] = []
        self._probes: deque[_Unanswered] = deque()
        self._tick = self._answered_tick = self._excused_until = self._extensions = 0
        self._has_backlog = False
        """`ProbeReply.has_backlog` of the newest answer."""
        self._delegated = 0
        """Bytes of delegated requests since `inbox` was last empty."""
        self._is_congested = False
        self.answer_bytes = 0
        """Bytes of all answers so far."""
        self._answers_handled = 0
        # Positions in the stream, in bytes:
        self._added = self._probed = self._handled = 0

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
        return not self.is_closed and self.lag_ticks < SLOW_TICKS

    @property
    def has_many_answers(self) -> bool:
        return self.answer_bytes - self._answers_handled > WINDOW_BYTES

    @property
    def is_overloaded(self) -> bool:
        """Whether the reader works, but more slowly than the member: because of large writes, or many watch events."""
        is_full = self.lag_bytes - (self.answer_bytes - self._answers_handled) > WINDOW_BYTES
        is_behind = is_full or (self._has_backlog and self.lag_ticks >= SLOW_TICKS)
        return is_behind and not self.is_closed and self._tick - self._answered_tick < WORKING_TICKS

    def receive(self, message: ToMember) -> None:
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
        """Add an encoded `Answer` to the stream."""
        self.answer_bytes += len(frame)
        self.add(frame)

    def end_turn(self) -> None:
        if self._delegated:
            self._limit_inbox()
        if self._added - self._probed >= PROBE_BYTES:
            self._probe()
        elif self.has_clients:
            self.flush()

    def extend_deadline(self) -> None:
        """Give the reader one more probe interval, because the member has spent this one on a single batch. The reader
        may begin it only after the member (`Apply.has_answers`)."""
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
        """Send the stream. Not allowed within a turn of the replica: the index of the batches is not published yet."""
        if self._unsent:
            unsent, self._unsent = self._unsent, []
            self._send(b"".join(unsent))

    def close(self, reason: str) -> None:
        """End the reader. Its commands in the member's command queue are still applied."""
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
        self._probes.append(_Unanswered(self._tick, self._added, self.answer_bytes, self._extensions))
        self._probed = self._added
        self.add(_PROBE)
        self.flush()
