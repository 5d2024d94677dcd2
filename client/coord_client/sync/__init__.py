"""Client for threads, without async: the same names as `coord_client`, without `await`.

    from coord_client.sync import Set, connect

    with connect("127.0.0.1:2181", name="worker 7") as client:
        job = client.create("/jobs/job-", b"sleep 10", sequence=True, make_parents=True)
        with client.watch(job) as changes, client.lock("/locks/jobs", timeout=30) as held:
            client.transaction(held.fence(), Set(job, b"done"))
            print(next(changes).events)

Functions block instead of being awaited, `async with` becomes `with`, `async for` becomes `for`. `_facade` has the
exact rule; `_portal` and `_scope` implement it. Any number of threads may use one client. A client is open until
`close()`, the end of its `with`, or the interpreter's exit. So a program, a notebook or a Django application may keep
one client for its whole life:

    @functools.cache
    def coordination() -> Client:                # one per process, opened at the first call
        return connect(settings.COORD_SERVERS)

    def nightly_report(request):
        with coordination().lock("/locks/report", timeout=0) as held:
            ...

Recipes are the client's methods. For annotations, import their classes, such as `Held`, from this package.

Threads cannot be cancelled. When a lock is lost inside its `with`, the async client cancels the body, but a thread that
computes, or waits for something else, continues. The thread learns of the loss in these ways:

    every blocking call        raises `ScopeEnded` at once, if it comes from the `with` block, also if it was waiting
                               already. Do not catch it: the `with` replaces it by the reason, `LockLost`
    the end of the `with`      raises `LockLost`
    `held.check()`             raises `LockLost`. Call it before each step that must not be done twice

A context variable tells which calls come from the block (`coord_client._grants.blocks`). So the rule also applies in a
thread that runs in a copy of the block's context, as with `asyncio.to_thread` or `contextvars.copy_context().run`.
Other threads that work for the holder have only `held.check()`, and `held.wait_lost()`, which waits for the loss. The
same is true after `lock.acquire()`, which has no block.

A planned stop is no loss. The thread sees it in `held.should_stop()`. After the grace period, one blocking call or
`held.check()` raises `ScopeEnded`. Later calls work again, so that the thread can clean up.

None of these checks stops a request that was sent already, but a fencing token does: `held.fence()` in transactions,
`held.token` for resources outside of coord. Elections and leases work in the same way.

Fork: a client belongs to the process that created it. In a child process, every call raises `RuntimeError`, and
nothing is sent on the connection; call `connect` again there. A server that forks its workers (gunicorn with
`preload_app`) must open its client in the worker. `coordination()` above opens it there, unless it is called before the
fork. If that can happen, make `os.getpid()` the key of its cache.

Exit: threads may use a client after the main thread has ended, and so may each atexit handler that was registered after
the import of this module. Then the functions of `running` get a planned stop, and the open clients are closed. In code
that runs even later, such as a `__del__`, `close()` does nothing, and other calls raise `RuntimeError`.

Ctrl-C interrupts a blocking call, and cancels it. Callbacks that the client calls in its event loop's thread cannot
make calls: these raise `RuntimeError`. In a coroutine of another event loop, a call works, but blocks that loop.

No exception in a function of the application ends the event loop's thread. `SystemExit` in a callback counts as an
ordinary error of that function. At worst, an exception closes the function's own client.
"""

from __future__ import annotations

import inspect
from typing import Any

import coord_client
from coord_client._grants.grant import ScopeEnded
from coord_client.sync._facade import ClientFacade, facade_of
from coord_client.sync._portal import the_portal
from coord_client.sync._signals import stop_on_signals as stop_on_signals

__all__ = coord_client.__all__ + ["ScopeEnded"]  # noqa: RUF005  (linters understand only this form)


def connect(hosts: str | None = None, **options: Any) -> ClientFacade:
    """Open a session with one of `hosts` ("host:port,host:port/chroot"), and return its client.

    The client is closed by `close()`, at the end of `with connect(…) as client`, or at the interpreter's exit."""
    portal = the_portal()
    portal.check()
    return ClientFacade.opened(coord_client.connect(hosts, **options), portal)


# `help()` shows the arguments of the async function, with their descriptions.
vars(connect)["__signature__"] = inspect.signature(coord_client.connect).replace(return_annotation="Client")
connect.__doc__ = (
    (inspect.getdoc(connect) or "") + "\n" + (inspect.getdoc(coord_client.connect) or "").partition("\n")[2]
)


def __getattr__(name: str) -> Any:
    if name not in coord_client.__all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    exported = getattr(coord_client, name)
    return (facade_of(exported) or exported) if isinstance(exported, type) else exported
