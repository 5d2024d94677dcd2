"""Which sources are called when several descriptors are ready at once."""

import os
import socket
from collections.abc import Iterator
from contextlib import closing

import pytest
import trio
import trio.testing

from coord.platform.poll import PortablePoller
from coord.server.network.poll import Poll


class Reader:
    """A source that records its calls, and may then remove another source."""

    def __init__(self, poll: Poll[list[str]], name: str, what: socket.socket) -> None:
        self.name = name
        self.socket = what
        self.victim: Reader | None = None
        self._poll = poll
        poll.add(what, self)

    def on_readable(self, batch: list[str]) -> int:
        batch.append(self.name)
        if self.victim is not None:
            self._poll.remove(self.victim.socket)
            self.victim = None
        return 1

    def on_writable(self) -> int:
        raise AssertionError("it did not ask for this")


@pytest.fixture(params=["of the system", "portable"])
def poll(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Poll[list[str]]]:
    if request.param == "portable":
        monkeypatch.setattr("coord.server.network.poll.open_poller", PortablePoller)
    poll: Poll[list[str]] = Poll()
    yield poll
    poll.close()


def test_source_removed_in_the_same_call_is_not_called(poll: Poll[list[str]]) -> None:
    (one, at_one), (two, at_two) = socket.socketpair(), socket.socketpair()
    with one, at_one, two, at_two:
        first, second = Reader(poll, "first", one), Reader(poll, "second", two)
        first.victim, second.victim = second, first
        at_one.send(b"x")
        at_two.send(b"x")
        dispatched: list[str] = []

        assert poll.dispatch(dispatched, 1.0, 100) == 1
        assert poll.dispatch(dispatched, 0.0, 100) == 1

        assert dispatched in (["first", "first"], ["second", "second"])


def test_closed_pipe_is_reported_as_readable(poll: Poll[list[str]]) -> None:
    """For a pipe whose writer is closed, epoll reports only a hang-up. The source learns about it by reading."""

    class End:
        dispatched = 0

        def fileno(self) -> int:
            return reader

        def on_readable(self, batch: list[str]) -> int:
            self.dispatched += 1
            return 0

        def on_writable(self) -> int:
            raise AssertionError("it did not ask for this")

    reader, writer = os.pipe()
    end = End()
    poll.add(end, end)
    os.close(writer)

    poll.dispatch([], 1.0, 100)

    assert end.dispatched == 1
    os.close(reader)


def test_sources_omitted_by_the_limit_come_first_next_time(poll: Poll[list[str]]) -> None:
    """epoll reports the same sources first each time, so a few clients that always send could block all others."""
    pairs = [socket.socketpair() for _ in range(5)]
    for number, (ours, theirs) in enumerate(pairs):
        Reader(poll, str(number), ours)
        theirs.send(b"x")
    dispatched: list[str] = []

    for _ in range(3):
        poll.dispatch(dispatched, 0.0, 1)

    assert sorted(dispatched) == list("01234")
    for pair in pairs:
        for sock in pair:
            sock.close()


async def test_wait_ends_for_a_descriptor_that_an_inner_set_gets_meanwhile(poll: Poll[list[str]]) -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs, closing(Poll[list[str]]()) as inner, trio.fail_after(60):
        source = Reader(poll, "inner", ours)
        poll.remove(ours)
        poll.add(inner.poller, source)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(poll.wait)
            await trio.testing.wait_all_tasks_blocked()
            Reader(inner, "new", ours)
            theirs.send(b"x")
        dispatched: list[str] = []

        poll.dispatch(dispatched, 0.0, 100)
        inner.dispatch(dispatched, 0.0, 100)

        assert dispatched == ["inner", "new"]


async def test_wait_lasts_until_it_is_cancelled(poll: Poll[list[str]]) -> None:
    """Neither an earlier change nor an earlier cancellation ends it."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        Reader(poll, "silent", ours)

        for _ in range(2):
            with trio.move_on_after(0.02) as scope:
                await poll.wait()
            assert scope.cancelled_caught
