"""`stop_on_signals` for threads. Only a signal handler can interrupt the main thread, so the loop sends it a signal."""

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from coord_client._runtime.platform import signal_main_thread
from coord_client._signals import Shutdown, handling_signals
from coord_client.sync._facade import ClientFacade, unwrapped


@contextmanager
def stop_on_signals(client: ClientFacade, *others: ClientFacade) -> Iterator[None]:
    """`with connect(…) as client, stop_on_signals(client): …`: end the block at SIGTERM or Ctrl-C.

    `coord_client.stop_on_signals` explains the stop of `client` and of the `others`. A `SystemExit` interrupts the
    block, and the `with` swallows it. In other threads, `run` and `take` raise `SystemExit` too, which ends a thread
    without a message.
    """
    if not all(isinstance(each, ClientFacade) for each in (client, *others)):
        raise TypeError("this stop_on_signals needs a client for threads; in async code, import it from coord_client")
    portal, clients = unwrapped(client, *others)
    is_due = is_stopped = False

    def interrupt() -> None:
        nonlocal is_due, is_stopped
        is_due = is_stopped = True
        signal_main_thread(signal.SIGTERM)
        for each in clients:
            each.session.grants.dismiss_threads()

    def on_signal(number: signal.Signals) -> None:
        nonlocal is_due
        if is_due:
            is_due = False
            raise SystemExit
        portal.post(partial(shutdown.on_signal, number))

    shutdown = portal.call(Shutdown, clients, interrupt)
    try:
        with handling_signals(on_signal):
            try:
                yield
            finally:
                if portal.is_usable:
                    portal.call(shutdown.close)  # the handlers must stay until the loop can send no signal
    except SystemExit as error:
        if not is_stopped or error.code is not None:
            raise
