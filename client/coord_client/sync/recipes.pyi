"""The recipes of `coord_client.recipes` for threads, by the same names: see `coord_client.sync`.

Written by `uv run --group ci python -m tests.client.sync.sync_stubs`; do not edit."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from types import TracebackType
from typing import Generic, overload

from coord_client._znode import Znode
from coord_client.recipes import ChangeKind, ConfigState, RejectedData, TreeChange
from coord_client.recipes.config_cache import T
from coord_client.recipes.holding import R
from coord_client.sync import Stream, _BaseClient
from coord_protocol.records import Stat

__all__ = ["ChangeKind", "ConfigCache", "ConfigState", "RejectedData", "TreeCache", "TreeChange"]

class ConfigCache(Generic[T]):
    """The parsed data of one znode, kept up to date; see the module docstring.

    `client` is an open client, and `path` is the znode. `parse` converts its data to the value. Without `parse`, the
    value is the data as bytes. `parse` may raise any exception.

    Without a `default`, the znode must have a valid value when the scope is entered. Outside of the scope, each read
    raises `RuntimeError`."""

    path: str

    @overload
    def __init__(self: ConfigCache[bytes], client: _BaseClient, path: str, *, default: bytes = ...) -> None: ...
    @overload
    def __init__(self, client: _BaseClient, path: str, *, parse: Callable[[bytes], T], default: T = ...) -> None: ...
    @property
    def value(self) -> T:
        """Latest valid value. Raises `NoNode` if there was no valid value yet, and there is no default."""

    @property
    def stat(self) -> Stat | None:
        """`Stat` of the znode when it had `value`; None if the znode does not exist or had no valid value yet."""

    @property
    def version(self) -> int | None:
        """Version of the znode that holds `value`. Pass it to `set` so that a newer value is not overwritten."""

    @property
    def refused(self) -> RejectedData | None:
        """Current znode data and the error, if `parse` has rejected the data; otherwise None."""

    @property
    def is_live(self) -> bool:
        """Whether the watch is active and all changes missed before have been read."""

    @property
    def since(self) -> float:
        """Time at which `is_live` last changed, on the clock of `anyio.current_time()`."""

    def changes(self) -> AbstractContextManager[Stream[ConfigState[T]]]:
        """`with config.changes() as changes: for state in changes: …`

        Yields the current state, then each newer one. A slow reader skips states that were replaced in the meantime,
        but always receives the newest."""

    def refresh(self) -> None:
        """Read the znode again: `value` is then at least as new as this call. Raises `ConnectionLost`."""

    def __enter__(self) -> ConfigCache[T]:
        """Return once the value is read. Raises `ConnectionLost`.

        Without a default, also raises `NoNode`, or the error that `parse` raised."""

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...

class TreeCache:
    """An in-memory copy of a subtree; see the module docstring.

    A cache can be entered repeatedly, but not while it is already entered. Outside of its scope, each read raises
    `RuntimeError`. A lookup of an invalid path, such as a relative path, raises `ValueError`.

    `client` is an open client, and `path` is the root of the subtree. `depth`: number of levels below `path` to
    include; None: all. `on_change` is called for each change before the readers of `changes` receive it. `on_change`
    runs in the cache's own task, so it must not block. Its exceptions are logged. `on_close` is called in the same way
    after the last change, when the scope ends or the client closes."""

    path: str
    depth: int | None

    def __init__(
        self,
        client: _BaseClient,
        path: str,
        *,
        depth: int | None = None,
        on_change: Callable[[TreeChange], None] | None = None,
        on_close: Callable[[], None] | None = None,
    ) -> None: ...
    def get(self, path: str) -> Znode | None:
        """Return the cached znode `path`, or None if it is not cached. Raises `NoAuth` if the znode is unreadable."""

    def children(self, path: str) -> list[str]:
        """Names of the readable children of `path`, sorted; empty if it is not cached. Raises `NoAuth` as `get`."""

    def __iter__(self) -> Iterator[str]:
        """Iterate over the current paths, parents before children, siblings by name."""

    def __len__(self) -> int: ...
    def __contains__(self, path: str) -> bool: ...
    @property
    def unreadable(self) -> list[str]:
        """Paths that exist, but that the client may not read, sorted."""

    @property
    def is_live(self) -> bool:
        """Whether the watch is active and all changes missed before have been read."""

    @property
    def since(self) -> float:
        """Time at which `is_live` last changed, on the clock of `anyio.current_time()`; -inf before the first load."""

    def changes(self, *, size: int = ...) -> AbstractContextManager[Stream[TreeChange]]:
        """`with cache.changes() as changes: for change in changes: …`

        Yields one ADDED for each cached znode, in order, then LIVE or STALE, then the changes. A reader that is more
        than `size` changes behind gets `WatchOverflow`; it can then call `changes` again."""

    def refresh(self, *paths: str) -> None:
        """Read `paths` again: the cache then shows states that are at least as new as this call.

        Costs one read per path, all concurrent. Raises `ConnectionLost` if no server is reached."""

    def __enter__(self) -> TreeCache:
        """Return when everything is read. Raises `ConnectionLost` if no server is reached."""

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...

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
        call waits for no other holder, and at most 1 s for the server.

        Raises `LockTimeout`, `SessionExpired` or `ConnectionLost`; our znode is then deleted."""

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

        Any other error of `work` is raised after the release. Raises `LockTimeout` and `ClientClosed`."""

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
