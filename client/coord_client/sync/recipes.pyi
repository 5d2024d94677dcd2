"""The recipes of `coord_client.recipes` for threads, by the same names: see `coord_client.sync`.

Written by `uv run --group ci python -m tests.client.sync.sync_stubs`; do not edit."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from types import TracebackType
from typing import Generic

from coord_client.recipes.holding import R, T

__all__ = []

class _Lockable(Generic[T]):
    """A grant that is held by a `with` block, or from `acquire` to `release`.

    When the grant is lost, its block is cancelled, each later write from the block raises, and the `with` statement
    raises `LockLost`. `coord_client._runtime.blocks` has the exact rule.

    Tasks and threads may share the object, and then wait for each other. A task or thread that already holds the grant
    through the same client, with any object, gets `RuntimeError`."""

    path: str
    name: str
    timeout: float | None
    margin: float

    def acquire(self, *, timeout: float | None = None) -> T:
        """Acquire the grant without a scope, and hold it until any task or thread calls `release`.

        Returns a `Held`. A loss interrupts nothing and refuses no write: use `check()` and `fence()` of the result.

        `timeout`: seconds to wait. None uses the object's timeout, and `math.inf` waits without a limit. With 0, the
        call waits for no other holder. After the timeout, it waits at most 1 s for the server's last answer.

        Raises `WaitTimeout` if another holder has the grant until the timeout, and `OperationTimeout` if no server
        answers. After these errors, `SessionExpired` and `ConnectionLost`, our znode is deleted."""

    def release(self, held: T | None = None) -> None:
        """Release the grant after `acquire`, and delete our znode. Raises `LockLost` if the grant was lost before.

        `held`: the result of `acquire`. It is needed only if other tasks or threads hold several permits through this
        object. Raises `RuntimeError` if there is nothing to release. But with `held`, the call does nothing if
        the grant was released before, for example by `held.release()` or `resign()`."""

    def run(self, work: Callable[[T], R]) -> R:
        """Acquire the grant, call `work` with it, and start again whenever the grant ends. Return the result of `work`.

        `work` runs in a task of its own. It is stopped like a `with` block if the grant is lost. A cancellation of this
        call is a planned stop (see `Held.should_stop`), and is raised when `work` has ended.

        The call continues through connection loss and session expiry. It also starts again if `work` raises these
        errors, `OperationTimeout`, or `LockLost` of any grant. So `work` must be able to start again at any point, even
        after it has returned just when the grant was lost.

        Work that uses `should_stop`, and returns None after `resign` or `release`, also starts again.

        Any other error of `work` is raised after the release. Raises `WaitTimeout` and `ClientClosed`."""

    def running(self, work: Callable[[T], object]) -> AbstractContextManager[None]:
        """`with election.running(work): …`: call `run` with `work` in the background, until `work` returns.

        The scope begins at once, also without a connection. If `work` raises an error, the error is logged, and this
        client competes again after a pause. The end of the scope is a planned stop: it waits for `work`, and releases
        the grant."""

    def __enter__(self) -> T:
        """Acquire the grant for the block. Raises the errors of `acquire`."""

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None: ...
