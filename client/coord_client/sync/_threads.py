"""Threads and their waits, with and without gevent.

gevent's monkey-patching turns the threads of `threading` into greenlets, which share one *native* thread of the
operating system. The client's event loop needs its own native thread even then. asyncio marks a whole native thread as
running a loop, and Django refuses all database queries in such a thread. The application's code stays in greenlets, so
other greenlets run while it waits for the client.

Each function checks for the patches anew, because gunicorn applies them after it has loaded an application.
"""

import sys
import threading
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any, Final

# A blocked thread gets no exception that another thread has set for it, and on Windows no Ctrl-C.
WAKE_INTERVAL: Final = 0.1  # seconds after which the waiting main thread lets Python raise these exceptions
WAKE_INTERVAL_OF_OTHERS: Final = 2.0  # the threads of hundreds of partitions would otherwise starve the event loop

_EVENTLET: Final = "coord_client.sync does not support eventlet's green threads; use gevent or ordinary threads"


class ThreadLatch:
    """`coord_client.sync._loop.Latch` for the thread or greenlet that creates it."""

    __slots__ = ("_wait", "release")

    def __init__(self) -> None:
        self._wait: Callable[..., bool]
        self.release: Callable[[], object]
        if _has_gevent():
            event = import_module("gevent.event").Event()
            self._wait, self.release = event.wait, partial(_hub().loop.run_callback_threadsafe, event.set)
        else:
            lock = threading.Lock()
            lock.acquire()
            self._wait, self.release = lock.acquire, lock.release

    def acquire(self, timeout: float = float("inf")) -> None:
        """Wait until the latch is released, or for about `timeout` seconds."""
        interval = WAKE_INTERVAL if threading.get_ident() == threading.main_thread().ident else WAKE_INTERVAL_OF_OTHERS
        while timeout > 0 and not self._wait(timeout=interval):
            timeout -= interval


def start_native_thread(function: Callable[[Callable[[], None]], None], name: str) -> None:
    """Start a native daemon thread, and wait until `function` has called its argument. No greenlet runs meanwhile.

    Raises `RuntimeError` if eventlet has replaced the threads.
    """
    if (eventlet := sys.modules.get("eventlet.patcher")) is not None and eventlet.is_monkey_patched("thread"):
        raise RuntimeError(_EVENTLET)
    if _has_gevent():
        started = _original("allocate_lock")()
        started.acquire()
        _original("start_new_thread")(function, (started.release,))
    else:
        started = threading.Lock()
        started.acquire()
        _start_daemon(partial(function, started.release), name)
    started.acquire()


def thread_starter() -> Callable[[Callable[[], object], str], None]:
    """Return a function with which the event loop starts a named daemon thread for code of the application.

    Under gevent, that thread is a greenlet in the caller's native thread, to which the application's sockets belong.
    """
    return partial(_hub().loop.run_callback_threadsafe, _start_from_hub) if _has_gevent() else _start_daemon


def _start_daemon(function: Callable[[], object], name: str) -> None:
    threading.Thread(target=function, name=name, daemon=True).start()


def _start_from_hub(function: Callable[[], object], name: str) -> None:
    import_module("gevent").spawn(_start_daemon, function, name)  # `Thread.start` waits, and the hub must not wait


def _has_gevent() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def _hub() -> Any:
    return import_module("gevent").get_hub()


def _original(name: str) -> Any:
    return import_module("gevent.monkey").get_original("_thread", name)
