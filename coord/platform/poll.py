"""Wait for many descriptors at once, and wake the waiting thread.

A poller is an epoll object, or else a `PortablePoller`. An inner poller may be registered in an outer poller. The outer
poller reports it as readable while one of the inner poller's descriptors is ready.

There is no variant for kqueue, because no test could run it. macOS runs the same portable code as the tests do.
"""

import os
import select
import sys
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, Protocol

import trio

READ: Final = getattr(select, "POLLIN", 1)  # epoll has the same values; Windows only imports this module
WRITE: Final = getattr(select, "POLLOUT", 4)

_SIGNAL: Final = (1).to_bytes(8, sys.byteorder)  # an eventfd takes a 64-bit number
_CLEARED_BYTES: Final = 32 * len(_SIGNAL)


class HasFileno(Protocol):
    def fileno(self) -> int: ...


class Poller(Protocol):
    """The methods of `select.epoll`. A descriptor must be unregistered before it is closed."""

    def register(self, what: HasFileno, events: int, /) -> None: ...

    def modify(self, what: HasFileno, events: int, /) -> None: ...

    def unregister(self, what: HasFileno, /) -> None: ...

    def poll(self, seconds: float, /) -> list[tuple[int, int]]:
        """Return the ready descriptors with their events. Waits up to `seconds` if none is ready."""
        ...

    def fileno(self) -> int: ...

    def close(self) -> None: ...


def open_poller() -> Poller:
    """Return an epoll object if Python has epoll, and otherwise a `PortablePoller`."""
    poller: Poller = getattr(select, "epoll", PortablePoller)()
    return poller


async def wait_until_ready(poller: Poller) -> None:
    """Wait in trio until a descriptor of the poller is ready. May return earlier."""
    if isinstance(poller, PortablePoller):
        await poller.wait()
    else:
        await trio.lowlevel.wait_readable(poller.fileno())


class Wakeup:
    """A descriptor that any thread can make readable: an eventfd, or else a pipe."""

    def __init__(self) -> None:
        self._reading, self._writing = _open_eventfd() or os.pipe()
        os.set_blocking(self._reading, False)
        os.set_blocking(self._writing, False)

    def fileno(self) -> int:
        return self._reading

    def set(self) -> None:
        """Make the descriptor readable."""
        with suppress(BlockingIOError):  # a full pipe is readable already
            os.write(self._writing, _SIGNAL)

    def clear(self) -> None:
        """Make the descriptor unreadable again. `set` must have been called before. After many calls of `set`, a pipe
        may stay readable."""
        os.read(self._reading, _CLEARED_BYTES)

    def close(self) -> None:
        files = {self._reading, self._writing}
        self._reading = self._writing = -1  # otherwise a late call of `set` could write to a reused descriptor
        for file in files:
            os.close(file)


def _open_eventfd() -> tuple[int, int] | None:
    """Return the same descriptor for reading and for writing; None if the system has no eventfd, or refuses it."""
    create = getattr(os, "eventfd", None)
    if create is None:
        return None
    try:
        file = create(0)
    except OSError:
        return None
    return file, file


class PortablePoller:
    """A poller based on poll(2). Each call takes time in proportion to the number of descriptors."""

    def __init__(self) -> None:
        self._registered_events: dict[int, int] = {}
        """Events by descriptor, without the inner pollers."""
        self._inner: dict[int, PortablePoller] = {}
        self._interruption = Wakeup()
        """Ends a `wait` of this poller, or of its outer poller, when the registered descriptors change."""
        self._is_interrupted = False

    def register(self, what: HasFileno, events: int, /) -> None:
        if isinstance(what, PortablePoller):
            self._inner[what.fileno()] = what
        else:
            self._registered_events[what.fileno()] = events
        self._interrupt()

    modify = register

    def unregister(self, what: HasFileno, /) -> None:
        if isinstance(what, PortablePoller):
            del self._inner[what.fileno()]
        else:
            del self._registered_events[what.fileno()]
        self._interrupt()

    def poll(self, seconds: float, /) -> list[tuple[int, int]]:
        ready = dict(self._build_poll_object().poll(seconds * 1000))
        own = [(file, events) for file, events in ready.items() if file in self._registered_events]
        return own + [(file, READ) for file, inner in self._inner.items() if inner._has_any(ready)]

    async def wait(self) -> None:
        """Wait until a descriptor is ready, or another task changes what is registered.

        poll(2) has no descriptor for which trio could wait, so the call runs in a thread.
        """
        descriptors = self._build_poll_object()
        for poller in self._self_and_inner_pollers():
            poller._forget_interruption()
            descriptors.register(poller._interruption, READ)

        async def interrupt_when_cancelled() -> None:
            try:
                await trio.sleep_forever()
            finally:
                self._interrupt()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(interrupt_when_cancelled)
            # The thread has its own limiter, so that the threads of an application that embeds the server cannot delay
            # it.
            await trio.to_thread.run_sync(descriptors.poll, limiter=trio.CapacityLimiter(1))
            nursery.cancel_scope.cancel()

    def fileno(self) -> int:
        """Return the number by which an outer poller reports this poller."""
        return self._interruption.fileno()

    def close(self) -> None:
        self._interruption.close()

    def _self_and_inner_pollers(self) -> Iterator[PortablePoller]:
        yield self
        for inner in self._inner.values():
            yield from inner._self_and_inner_pollers()

    def _has_any(self, files: dict[int, int]) -> bool:
        return any(file in poller._registered_events for poller in self._self_and_inner_pollers() for file in files)

    def _build_poll_object(self) -> select.poll:
        descriptors = select.poll()
        for poller in self._self_and_inner_pollers():
            for file, events in poller._registered_events.items():
                descriptors.register(file, events)
        return descriptors

    def _interrupt(self) -> None:
        if not self._is_interrupted:
            self._is_interrupted = True
            self._interruption.set()

    def _forget_interruption(self) -> None:
        if self._is_interrupted:
            self._is_interrupted = False
            self._interruption.clear()


def is_readable(what: HasFileno) -> bool:
    """Return whether a socket has data or a connection to take; False if the socket is closed."""
    descriptor = what.fileno()
    if descriptor < 0:
        return False

    poll = select.poll()  # `select.select` refuses descriptors from 1024 on
    poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(0))
