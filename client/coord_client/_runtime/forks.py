"""Keeps a forked child away from the connections of its parent.

The child has copies of the client's tasks, and runs them if it returns to the event loop, as `asyncio.run` does even at
its end. On the inherited sockets, these tasks would take the parent's replies, close the parent's session, and remove
the sockets from the selector that both processes share. The child therefore loses the sockets at the fork, and
the session refuses its calls, and closes its copy of the client instead of reconnecting.
"""

import os
from contextlib import AbstractAsyncContextManager, suppress
from typing import Final, Protocol
from weakref import WeakKeyDictionary

from coord_client._runtime.platform import call_in_forked_children


class Socket(Protocol):
    """A socket of any event loop."""

    def fileno(self) -> int:
        """Return the file descriptor, or -1 if the socket is closed."""


generation = 0
"""Number of forks between the import of this module and this process. Unlike `os.getpid`, it needs no system call."""

_sockets: Final[WeakKeyDictionary[object, Socket]] = WeakKeyDictionary()
"""The sockets of this process's connections, by their streams."""


def withhold_from_children(stream: object, socket: Socket) -> None:
    """Take the socket of `stream` away from each child that is forked while the socket is open."""
    _sockets[stream] = socket


def forget_socket(stream: object) -> None:
    """Undo `withhold_from_children`, for a socket that keeps reporting its descriptor after the close, as uvloop's."""
    _sockets.pop(stream, None)


async def leave_inherited(block: AbstractAsyncContextManager[object], error: BaseException | None) -> bool:
    """Leave a block that the parent process has entered, and let the child's own error or exit code pass.

    The exit runs as far as it can, because trio requires a task to leave its cancel scopes. It ends at its first
    request, or at its first use of asyncio, which has no running loop after a fork.
    """
    with suppress(RuntimeError):
        if error is None:
            await block.__aexit__(None, None, None)
        else:
            return bool(await block.__aexit__(type(error), error, error.__traceback__))
    return False


def _after_fork_in_child() -> None:
    global generation  # noqa: PLW0603
    generation += 1
    _disconnect_child()


def _disconnect_child() -> None:
    """Replace the sockets with the null device. Their descriptors stay in use, because their objects close them."""
    descriptors = {socket.fileno() for socket in _sockets.values()} - {-1}
    _sockets.clear()
    if not descriptors:
        return

    null_device = os.open(os.devnull, os.O_RDONLY)
    for descriptor in descriptors:
        os.dup2(null_device, descriptor, inheritable=False)
    os.close(null_device)


call_in_forked_children(_after_fork_in_child)
