"""A server that writes marks (`marks`) to a file.

    python -m tests.bench.trace.server write|turns|turn-times FILE --id 1 …      the flags of `coord serve`

It wraps the methods that `coord.server.driver` calls, and Python's functions for system calls. Hooks in the server were
rejected, because they would cost time in each turn of each server. A mark takes about a microsecond.
"""

import os
import socket
import sys
from collections.abc import Callable, Sequence
from threading import get_ident
from time import perf_counter_ns, thread_time_ns
from typing import Any, Final

from coord.cli.servers.serve import serve
from coord.core.frontend.inputs import Received, Replies
from coord.core.raft.messages import Append, AppendReply
from coord.core.raft.types import MemberId
from coord.core.replica.inputs import FromPeer, Input, ReplicaReady
from coord.core.replica.messages import Forward, PeerMessage
from coord.core.replica.replica import Replica
from coord.platform.poll import Poller, PortablePoller, Wakeup, open_poller
from coord.server.network import poll
from coord.server.network.hub import InputQueue, SocketHub
from coord.server.storage.disk import Disk
from coord.server.storage.files import RealFiles
from coord_protocol.frames import LENGTH, REPLY_HEADER
from tests.bench.trace.marks import MARK, Count, Event, Phase

BUFFER_BYTES: Final = 256 * 1024  # one write to the file in about a thousand turns

Function = Callable[..., Any]
Write = Callable[[bytes], object]


class Epoll:
    """Stands for an epoll object, whose methods cannot be wrapped."""

    def __init__(self, epoll: Poller) -> None:
        self._epoll = epoll

    def __getattr__(self, name: str) -> Any:
        return getattr(self._epoll, name)

    def poll(self, seconds: float) -> list[tuple[int, int]]:
        return self._epoll.poll(seconds)


def open_wrappable_poller() -> Epoll | PortablePoller:
    poller = open_poller()
    return poller if isinstance(poller, PortablePoller) else Epoll(poller)


PHASES: Final[Sequence[tuple[Phase, object, str]]] = (
    (Phase.SELECT, Epoll, "poll"),
    (Phase.SELECT, PortablePoller, "poll"),
    (Phase.PROPOSE, Replica, "take_ready"),
    (Phase.SEND_TO_PEERS, SocketHub, "send"),
    (Phase.SUBMIT_TO_DISK, Disk, "submit"),
    (Phase.FSYNC, RealFiles, "sync"),
    (Phase.APPLY, Replica, "apply"),
    (Phase.SEND_TO_CLIENTS, SocketHub, "reply"),
    (Phase.SNAPSHOT, Replica, "take_disk_requests"),
)
"""Functions that are a phase. The rest of `gather` is RECEIVE, and the rest of the loop is HANDLE."""

SYSTEM_CALLS: Final[Sequence[tuple[Count, object, str]]] = (
    (Count.EPOLL, Epoll, "poll"),
    (Count.EPOLL, PortablePoller, "poll"),
    (Count.READ, socket.socket, "recv_into"),
    (Count.READ, Wakeup, "clear"),
    (Count.WRITE, socket.socket, "send"),
    (Count.WRITE, Wakeup, "set"),
    (Count.DISK, os, "pwrite"),
    (Count.DISK, RealFiles, "sync"),
)
"""System calls of a busy server. The kernel counts them only for privileged users."""


def hook_before(owner: object, name: str, hook: Function) -> None:
    """Call `hook` with the arguments of each call of a function, before that call."""
    function = getattr(owner, name)

    def wrapper(*arguments: Any) -> Any:
        hook(*arguments)
        return function(*arguments)

    setattr(owner, name, wrapper)


def hook_after(owner: object, name: str, hook: Function) -> None:
    """Call `hook` with the result of each call of a function."""
    function = getattr(owner, name)

    def wrapper(*arguments: Any) -> Any:
        result = function(*arguments)
        hook(result)
        return result

    setattr(owner, name, wrapper)


def between_turns(on_end: Callable[[], object], on_begin: Callable[[Sequence[Input]], object]) -> None:
    """Call `on_end` after each turn, and `on_begin` with the inputs of the next one."""
    gather = SocketHub.gather

    async def wrapper(*arguments: Any) -> Sequence[Input]:
        on_end()
        batch = await gather(*arguments)
        on_begin(batch)
        return batch

    setattr(SocketHub, gather.__name__, wrapper)


class PhaseRecorder:
    """Writes marks of the kinds `Phase` and `Count`."""

    def __init__(self, write: Write) -> None:
        self._write = write
        self._phase = Phase.HANDLE
        self._loop_thread = get_ident()

    def record_turns(self) -> None:
        """Record only two phases: HANDLE for a whole turn, and RECEIVE for the time between turns."""
        between_turns(lambda: self._enter(Phase.RECEIVE), self._on_turn)

    def record_phases(self) -> None:
        self.record_turns()
        for count, owner, name in SYSTEM_CALLS:
            setattr(owner, name, self._counted(count, getattr(owner, name)))
        for phase, owner, name in PHASES:
            setattr(owner, name, self._timed(phase, getattr(owner, name)))
        hook_before(Replica, "apply", self._on_apply)
        hook_before(InputQueue, "post", self._on_post)

    def _enter(self, phase: Phase) -> None:
        self._phase = phase
        self._write(MARK.pack(phase, perf_counter_ns(), thread_time_ns()))

    def _timed(self, phase: Phase, function: Function) -> Function:
        def wrapper(*arguments: Any) -> Any:
            if arguments[-1] in (None, (), []) or get_ident() != self._loop_thread:
                return function(*arguments)  # without work, the marks would take longer than the call
            outer = self._phase
            self._enter(phase)
            result = function(*arguments)
            self._enter(outer)
            return result

        return wrapper

    def _counted(self, count: Count, function: Function) -> Function:
        write, mark = self._write, MARK.pack(count, 0, 0)

        def wrapper(*arguments: Any) -> Any:
            write(mark)
            return function(*arguments)

        return wrapper

    def _on_turn(self, _: Sequence[Input]) -> None:
        self._enter(Phase.HANDLE)
        self._write(MARK.pack(Count.TURN, 0, 0))

    def _on_apply(self, _: Replica, ready: ReplicaReady) -> None:
        if ready.committed:
            self._write(MARK.pack(Count.COMMIT, 0, 0))

    def _on_post(self, *_: object) -> None:
        if get_ident() != self._loop_thread:
            self._write(MARK.pack(Count.HAND_OVER, 0, 0))


class StepRecorder:
    """Writes marks of the kind `Event`."""

    _SENT = (Event.FORWARD_SENT, Event.APPEND_SENT, Event.ACK_SENT)
    _RECEIVED = (Event.FORWARD_RECEIVED, Event.APPEND_RECEIVED, Event.ACK_RECEIVED)

    def __init__(self, write: Write) -> None:
        self._write = write

    def record_steps(self) -> None:
        between_turns(lambda: self._mark(Event.IDLE), self._on_turn)
        hook_after(Epoll, "poll", self._on_polled)
        hook_after(PortablePoller, "poll", self._on_polled)
        hook_before(RealFiles, "sync", lambda *_: self._mark(Event.FSYNC_BEGUN))
        hook_after(RealFiles, "sync", lambda _: self._mark(Event.FSYNC_ENDED))
        hook_before(SocketHub, "send", self._on_send)
        hook_before(Replica, "apply", self._on_apply)
        hook_before(SocketHub, "reply", self._on_reply)

    def _mark(self, event: Event, index: int = 0) -> None:
        self._write(MARK.pack(event, perf_counter_ns(), index))

    def _on_polled(self, ready: Sequence[object]) -> None:
        if ready:
            self._mark(Event.WOKEN)

    def _on_turn(self, batch: Sequence[Input]) -> None:
        for item in batch:
            if type(item) is Received:
                self._mark(Event.REQUEST_RECEIVED)
            elif type(item) is FromPeer:
                self._mark_messages(item.messages, self._RECEIVED)

    def _on_send(self, _: SocketHub, frames: Sequence[tuple[MemberId, Sequence[PeerMessage]]]) -> None:
        for _member, messages in frames:
            self._mark_messages(messages, self._SENT)

    def _mark_messages(self, messages: Sequence[PeerMessage], events: Sequence[Event]) -> None:
        forward, append, ack = events
        for message in messages:
            if type(message) is Append and message.batches:
                self._mark(append, message.batches[-1].last)
            elif type(message) is AppendReply:
                self._mark(ack, message.match_index)
            elif type(message) is Forward:
                self._mark(forward)

    def _on_apply(self, _: Replica, ready: ReplicaReady) -> None:
        if ready.committed:
            self._mark(Event.APPLY_BEGUN, ready.committed[-1].last)

    def _on_reply(self, _: SocketHub, replies: Replies) -> None:
        for _connection, data in replies.chunks:
            self._mark(Event.REPLY_SENT, REPLY_HEADER.unpack_from(data, LENGTH.size)[1])


def main(mode: str, path: str, *flags: str) -> None:
    with open(path, "wb", BUFFER_BYTES) as file:
        setattr(poll, open_poller.__name__, open_wrappable_poller)
        phases, steps = PhaseRecorder(file.write), StepRecorder(file.write)
        {"write": steps.record_steps, "turns": phases.record_phases, "turn-times": phases.record_turns}[mode]()
        serve.main(flags)


if __name__ == "__main__":
    main(*sys.argv[1:])
