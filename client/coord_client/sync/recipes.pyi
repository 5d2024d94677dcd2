"""The recipes of `coord_client.recipes` for threads, by the same names: see `coord_client.sync`.

Written by `uv run --group ci python -m tests.client.sync.sync_stubs`; do not edit."""

from collections.abc import Callable, ItemsView, Iterable, Iterator, KeysView, ValuesView
from contextlib import AbstractContextManager
from types import TracebackType
from typing import Any, Generic, NoReturn, overload

from coord_client._operations.transaction import Check, Op
from coord_client._znode import Znode
from coord_client.recipes import (
    Added,
    ChangeKind,
    Codec,
    ConfigState,
    Contender,
    Draft,
    Member,
    RejectedData,
    Service,
    Snapshot,
    TreeChange,
    ValueDraft,
)
from coord_client.recipes._common.queueing import Layout
from coord_client.recipes.config_cache import T
from coord_client.recipes.counter import Number
from coord_client.recipes.holding import R
from coord_client.recipes.partitioner import Id
from coord_client.recipes.queue._item import V
from coord_client.recipes.queue._producer import Producer
from coord_client.recipes.replicated._mapping import Keys
from coord_client.sync import Stream, _BaseClient
from coord_protocol.records import Stat

__all__ = [
    "Added",
    "Barrier",
    "ChangeKind",
    "Codec",
    "ConfigCache",
    "ConfigState",
    "Contender",
    "Counter",
    "Draft",
    "Election",
    "Held",
    "Item",
    "Leadership",
    "Lock",
    "Lockable",
    "Member",
    "Partition",
    "Partitioner",
    "Party",
    "Queue",
    "ReadWriteLock",
    "Registration",
    "RejectedData",
    "Replicated",
    "ReplicatedValue",
    "Semaphore",
    "Service",
    "ServiceRegistry",
    "Snapshot",
    "TreeCache",
    "TreeChange",
    "ValueDraft",
]

class Barrier:
    """A znode for whose removal clients wait; see the module docstring.

    `client` is an open client, and `path` is the barrier's znode. Methods that do not wait for the barrier raise
    `ConnectionLost` if no server is reached in time."""

    path: str

    def __init__(self, client: _BaseClient, path: str) -> None: ...
    def create(self, *, fence: Check | None = None) -> None:
        """Create the barrier if it does not exist, with its missing parents. `fence`: see `Held.fence`."""

    def remove(self, *, fence: Check | None = None) -> bool:
        """Remove the barrier. Return False if the barrier did not exist. `fence`: see `Held.fence`."""

    def wait(self, timeout: float | None = None) -> None:
        """Wait until the barrier is removed. Raises `WaitTimeout` after `timeout` seconds; with 0, after one read."""

class ConfigCache(Generic[T]):
    """The parsed data of one znode, kept up to date; see the module docstring.

    `client` is an open client, and `path` is the znode. `parse` converts its data to the value. Without `parse`, the
    value is the data as bytes. `parse` may raise any exception.

    Without a `default`, the znode must have a valid value when the scope is entered. Outside of the scope, each read
    raises `LocalProtocolError`."""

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

class Counter(Generic[Number]):
    """A number in a znode, with exactly-once additions; see the module docstring.

    `client` is an open client, and `path` is the counter's znode. `default` is the initial value; its type is the type
    of the number. `ttl`: seconds without an addition after which the servers delete the znode; None: never."""

    path: str
    default: Number

    @overload
    def __init__(
        self: Counter[int], client: _BaseClient, path: str, *, default: int = ..., ttl: float | None = ...
    ) -> None: ...
    @overload
    def __init__(
        self: Counter[float], client: _BaseClient, path: str, *, default: float, ttl: float | None = ...
    ) -> None: ...
    def value(self) -> Number:
        """Return the number, or the default if the znode does not exist.

        Raises `MarshallingError` if the znode's data is not a number."""

    def add(self, amount: Number, *, fence: Check | None = None) -> Added[Number]:
        """Add `amount`, which may be negative. Creates the znode and its parents if they are missing.

        `fence`: see `Held.fence`. Raises `MarshallingError` if the znode's data is not a number, and `BadArguments` if
        the sum would have more than 64 characters."""

class Election(Lockable[Leadership]):
    """A candidate in a leader election, or an observer of it; see the module docstring.

    `with` and `acquire` return when we are the leader.

    `client` is an open client, and `path` is the election's znode. `name`, `timeout`, `margin` and `layout` are the
    same as for `Lock`."""

    def __init__(
        self,
        client: _BaseClient,
        path: str,
        *,
        name: str | None = None,
        timeout: float | None = None,
        margin: float = 0.0,
        layout: Layout = "kazoo",
    ) -> None: ...
    def leader(self) -> Contender | None:
        """Return the current leader, or None if there is no candidate."""

    def candidates(self) -> list[Contender]:
        """All candidates, the leader first."""

    def watch_leader(self) -> AbstractContextManager[Stream[Contender | None]]:
        """`with election.watch_leader() as leaders: for leader in leaders: …`

        Yields the current leader and then each new leader; None while there is no leader. A leader that leads only for
        a short time may be skipped. Continues through connection loss and session expiry."""

class Held:
    """A lock, permit or leadership that this client holds.

    Any thread may call `check`, `should_stop`, `remaining` and `fence`."""

    path: str
    name: str
    znode: str
    token: int

    def fence(self) -> Check:
        """Return a check to put first in a transaction, which then fails if we no longer hold the lock.

        The transaction fails with `NoNode`, or with `BadVersion` if another client has written to our znode.

        The writes of recipes accept the check as their argument `fence`, and raise `LockLost` if it fails."""

    def release(self) -> None:
        """Release the lock without waiting.

        For the lock's block, this is a planned stop: see `should_stop`. The block's exit deletes our znode. After
        `acquire`, a background task deletes the znode."""

    @property
    def deadline(self) -> float:
        """Time until which the lock is known to be held, on the clock of `anyio.current_time()`.

        Each answered ping extends the deadline. The lock ends earlier if another client deletes our znode."""

    def remaining(self) -> float:
        """Seconds until the deadline, or the end of a grace period; 0 if the lock was lost or was released."""

    @property
    def lost(self) -> str | None:
        """Reason why the lock is lost or released; None while we hold the lock, also during a planned stop."""

    def check(self) -> None:
        """Raise `LockLost` if the lock is lost or released. During a planned stop, we still hold the lock."""

    def should_stop(self) -> bool:
        """Return whether the work should end, because a planned stop has begun, or because the lock is lost.

        Work that has called this method or `wait_for_stop` handles a planned stop itself, and is not interrupted. So
        `while not held.should_stop(): …` finishes each step that it has begun, and can then save its state. Make the
        first call before the first step.

        A planned stop interrupts other work. A task is cancelled. In a thread, `sleep` raises `ScopeEnded`, and so does
        a call that waits for longer than a second or two.

        In both cases, the lock is held until the work has ended, or is lost at the end of the client's `grace_period`.
        A loss stops all work at once."""

    def wait_for_stop(self, timeout: float | None = None) -> None:
        """Wait until `should_stop` returns True. Raises `WaitTimeout` after `timeout` seconds."""

    def wait_lost(self, timeout: float | None = None) -> str:
        """Wait until the lock is lost or released, and return the reason.

        Use this after `acquire`, and in tasks that are not cancelled with the lock's block. Raises `WaitTimeout` if
        the lock is still held after `timeout` seconds."""

    def sleep(self, seconds: float) -> None:
        """Sleep for `seconds`, or until the work should stop. Use this in place of `time.sleep` and `asyncio.sleep`.

        Raises `LockLost` if the lock is lost or released. In a planned stop, the call returns early to work that uses
        `should_stop`, and interrupts other work."""

class Item(Generic[V]):
    """An item that this client holds."""

    path: str
    name: str
    data: bytes
    attempt: int
    token: int
    last_error: str | None

    @property
    def value(self) -> V:
        """The item's data, decoded by the queue's codec. Raises `MarshallingError` if the codec refuses the data."""

    @property
    def is_over(self) -> bool:
        """Whether the item was consumed, requeued or given back."""

    def check(self) -> None:
        """Raise `LockLost` if we no longer hold the item. Use it in code that cancellation does not reach."""

    def should_stop(self) -> bool:
        """Return whether a planned stop has begun, or we no longer hold the item.

        A planned stop interrupts no job, and waits for the client's `grace_period`. A job that would take longer can
        save its progress and call `give_back`. A job that returns counts as finished, and its item is consumed."""

    def wait_for_stop(self, timeout: float | None = None) -> None:
        """Wait until `should_stop` returns True. Raises `WaitTimeout` after `timeout` seconds."""

    def fence(self) -> Check:
        """Return a check that fails if we no longer hold the item; see `Held.fence`."""

    def consume(self, *operations: Op, fence: Check | None = None) -> None:
        """Delete the item now, in one transaction with `operations`. Leave the body after this.

        If one of `operations` fails, raises its error, with `op_index` counted within `operations`; we still hold the
        item then. Raises `LockLost` if we no longer held the item. `fence`: the fence of another grant."""

    def requeue(self) -> None:
        """Move the item to the end of its queue, with all its attempts again. Leave the body after this.

        A dead letter returns to the queue from which it came. Raises `LockLost` if we no longer held the item."""

    def give_back(self) -> None:
        """Return the item to the queue: the body is cancelled, and then the item is free.

        The take counts like a failed attempt, except in a planned stop. After the end of the body, the call does
        nothing."""

class Leadership(Held):
    """The leadership of an election: a `Held` that the leader can end with `resign` or `hand_over`.

    The token is higher than the token of every earlier leader. Refuse requests that carry an older token."""

    def resign(self) -> None:
        """End the leadership with a planned stop of the body. Then the next candidate leads. See `Held.release`."""

    def hand_over(self, name: str) -> None:
        """Hand the leadership to the candidate `name`: the body stops, and then that candidate leads.

        It ends like `resign`. Raises `NoCandidate`, and we stay the leader, if no other candidate has this name. If
        the successor has left the queue when the body ends, the next candidate leads."""

class Lock(Lockable[Held]):
    """A fair, exclusive lock; see the module docstring. Tasks and threads may share the object. It is not re-entrant.

    - `client`: an open client.
    - `path`: the lock's znode. It is created if it does not exist.
    - `name`: shown to other clients; by default the client's name.
    - `timeout`: seconds to wait before `LockTimeout` is raised; 0: take the lock only if it is free; None: no limit.
    - `margin`: seconds before the lock's deadline at which the body is cancelled, for work that takes time to stop.
      The client reserves at least 5 % of the session timeout, or one second if that is less.
    - `layout`: "kazoo" or "curator", the library whose locks can use the same path.
    - `extra_patterns`: further name parts before the number that mark a znode as a contender, as in kazoo's
      `extra_lock_patterns`. Example: "-lock-" of Go's `zk.Lock`, which in turn waits for kazoo's contenders."""

    def __init__(
        self,
        client: _BaseClient,
        path: str,
        *,
        name: str | None = None,
        timeout: float | None = None,
        margin: float = 0.0,
        layout: Layout = "kazoo",
        extra_patterns: tuple[str, ...] = (),
    ) -> None: ...
    def contenders(self) -> list[Contender]:
        """All clients in the queue, the holder first. Empty if the lock is free."""

    def holder(self) -> Contender | None:
        """Return the current holder, or None if the lock is free."""

class Lockable(Generic[T]):
    """A grant that is held by a `with` block, or from `acquire` to `release`.

    When the grant is lost, its block is cancelled, each later write from the block raises, and the `with` statement
    raises `LockLost`. `coord_client._runtime.blocks` has the exact rule.

    Tasks and threads may share the object, and then wait for each other. A task or thread that already holds the grant
    through the same client, with any object, gets `LocalProtocolError`."""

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
        object. Raises `LocalProtocolError` if there is nothing to release. But with `held`, the call does nothing if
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

class Partition(Held, Generic[Id]):
    """A partition that this worker owns. Its token is higher than the token of each earlier owner of the partition."""

    id: Id

class Partitioner(Generic[Id]):
    """One worker of a group that shares partitions; see the module docstring.

    `client` is an open client, and `path` is the group's znode. `partitions` are numbers, or names that are valid for
    znodes. `name` and `margin` are the same as for `Lock`."""

    path: str
    name: Any

    def __init__(
        self, client: _BaseClient, path: str, partitions: Iterable[Id], *, name: str | None = None, margin: float = 0.0
    ) -> None: ...
    def run(self, work: Callable[[Partition[Id]], object]) -> NoReturn:
        """Join the group, and call `work` for each partition that this worker gets, until this call is cancelled.

        The calls of `work` run at the same time. If a partition moves, or this call is cancelled, `work` gets a planned
        stop, in which it still owns the partition: see `Held.should_stop`. A loss stops it like the block of a lock.

        If `work` returns, the worker keeps the partition. If `work` raises an error, the error is logged, and `work` is
        called again after a pause. So one bad partition does not stop the other partitions.

        Continues through connection loss and session expiry. Raises `ClientClosed`, `NoAuth`, and `RequestTooLarge` if
        the list of partitions does not fit into a request."""

    def running(self, work: Callable[[Partition[Id]], object]) -> AbstractContextManager[None]:
        """`with partitioner.running(work): …`: call `run` with `work` in the background, and log its errors.

        The end of the scope is a planned stop: it leaves the group, and waits for all calls of `work`."""

class Party:
    """A group that clients join and watch; see the module docstring.

    - `client`: an open client.
    - `path`: the group's znode.
    - `name`: shown to other clients; by default the client's name.
    - `shallow`: store the member's name in the znode's name."""

    path: str
    name: str
    shallow: bool

    def __init__(self, client: _BaseClient, path: str, *, name: str | None = None, shallow: bool = False) -> None: ...
    def join(self, *, fence: Check | None = None) -> AbstractContextManager[Member]:
        """`with party.join(): …`: be a member until the scope is left. Each call adds a separate member.

        Raises `ConnectionLost` or `SessionExpired` if joining fails, and, with `shallow`, `BadArguments` for a name
        that is not valid in a path. Creates missing parents.

        With a `fence` (see `Held.fence`), the member joins only while that grant holds. After the grant's end, the call
        raises `LockLost`, and an existing member does not join again."""

    def members(self) -> frozenset[Member]:
        """Current members."""

    def watch_members(self) -> AbstractContextManager[Stream[frozenset[Member]]]:
        """`with party.watch_members() as views: for members in views: …`

        Yields the current members, and again after each change. Changes in quick succession may be combined. Continues
        through connection loss and session expiry."""

class Queue(Generic[V]):
    """A queue with at-least-once delivery; see `coord_client.recipes.queue`. Several tasks may share the object.

    `client` is an open client, and `path` is the queue's znode. `codec` converts the values of the items to bytes. Two
    arguments apply to this object's takes:

    - `max_attempts`: number of attempts after which an item moves to `dead_letters`; None: no limit.
    - `retry_delay`: seconds between the second and the third attempt. The second attempt has no delay. Later delays
      are 3, 7, 15, … times as long, up to a minute. The pauses of a failing consumer grow alike, up to 30 times."""

    path: str
    max_attempts: int | None
    retry_delay: float
    producer: Producer[V]

    @overload
    def __init__(
        self: Queue[bytes], client: _BaseClient, path: str, *, max_attempts: int | None = ..., retry_delay: float = ...
    ) -> None: ...
    @overload
    def __init__(
        self,
        client: _BaseClient,
        path: str,
        *,
        codec: Codec[V],
        max_attempts: int | None = ...,
        retry_delay: float = ...,
    ) -> None: ...
    @property
    def dead_letters(self) -> Queue[V]:
        """The items that had their last attempt, as a queue without a limit of attempts. See `Item.requeue`."""

    def put(self, value: V, priority: int = ..., *, delay: float = 0.0, fence: Check | None = None) -> None:
        """Add an item with `value`. Returns when it is committed. Creates missing parents.

        `priority`: 0 is taken first, 999 last. Raises `BadArguments` for another number. `delay`: seconds before the
        item is due. Time without a leader does not count. `fence`: see `Held.fence`."""

    def put_all(
        self, values: Iterable[V], priority: int = ..., *, delay: float = 0.0, fence: Check | None = None
    ) -> None:
        """Add an item for each of `values`, in one transaction of at most 1 MB: either all are added or none.

        `put` explains `priority`, `delay` and `fence`."""

    def size(self) -> int:
        """Return the number of items, including those that are held or delayed."""

    def requeue_dead_letters(self) -> int:
        """Move the dead letters back to the queue, with all their attempts again. Return their number.

        Dead letters that a client holds stay."""

    def run(self, work: Callable[[Item[V]], object]) -> NoReturn:
        """Take one item after the other, and call `work` with it like the body of `take`, until this call is cancelled.

        A cancellation is a planned stop: `work` finishes its item, and no further item is taken. If `work` has not
        ended after the client's `grace_period`, it is cancelled, and the item returns to the queue.

        An error of `work` is logged, and counts as a failed attempt. Continues through connection loss and session
        expiry. Raises `ClientClosed`, and errors such as `NoAuth` that prevent all takes."""

    def running(self, work: Callable[[Item[V]], object]) -> AbstractContextManager[None]:
        """`with queue.running(work): …`: call `run` with `work` in the background, and log its errors.

        The end of the scope is a planned stop: it waits until `work` has finished its item."""

    def take(self, *, timeout: float | None = None) -> AbstractContextManager[Item[V]]:
        """`with queue.take() as item: …`: take the first item that is free and due.

        Raises `WaitTimeout` if no item was free for `timeout` seconds; we hold nothing then. With a `timeout` of 0, the
        call waits for no item, and at most 1 s for the server; it may raise `ConnectionLost`. On exit, raises
        `LockLost` if we no longer hold the item. An item that this client may not read raises `NoAuth`, and counts as
        a failed attempt.

        A planned stop of the client, or of a grant around the call, waits for the body. Later calls get no item.

        If the call is just taking an item when its timeout ends, it waits up to one more second for the server."""

class ReadWriteLock:
    """A lock for several readers or one writer; see the module docstring.

    Tasks and threads may share the object. The lock is not re-entrant, not even for a reader, because a writer may wait
    between its two requests. A read lock cannot be upgraded.

    `client` is an open client, and `path` is the lock's znode. `name`, `timeout`, `margin` and `layout` are the same as
    for `Lock`."""

    path: str
    name: str

    def __init__(
        self,
        client: _BaseClient,
        path: str,
        *,
        name: str | None = None,
        timeout: float | None = None,
        margin: float = 0.0,
        layout: Layout = "kazoo",
    ) -> None: ...
    def read(self) -> Lockable[Held]:
        """Return the lock for readers, for `with` or `acquire`. Readers hold their locks at the same time."""

    def write(self) -> Lockable[Held]:
        """Return the exclusive lock of a writer, for `with` or `acquire`."""

    def contenders(self) -> list[Contender]:
        """All clients in the queue, in order. `Contender.is_reader` is True for readers."""

    def holders(self) -> list[Contender]:
        """Current holders: several readers, one writer, or none."""

class Registration:
    """A registered service, while the scope of `ServiceRegistry.register` is open."""

    path: str

    def __init__(self, client: _BaseClient, path: str, service: Service, fence: Check | None) -> None: ...
    @property
    def service(self) -> Service:
        """Service as last passed to `register` or `update`."""

    @property
    def is_registered(self) -> bool:
        """Whether our znode exists, as far as we know.

        False after session expiry or a deletion until we have registered again, and while another client has registered
        the same id."""

    def update(self, metadata: Any = ..., *, enabled: bool | None = None, fence: Check | None = None) -> None:
        """Change `metadata` or `enabled`; an argument that is not given keeps its value.

        If the service is not registered now, its next registration uses the new values. Raises `ConnectionLost` if the
        outcome is unknown; later registrations use the new values in any case. Raises `LocalProtocolError` after the
        end of the scope.

        In the block of a grant, and with a `fence` (see `Held.fence`), later registrations use the new values only if
        the call has succeeded. The call then raises `NoNode` if the service is not registered now."""

class Replicated(Generic[V]):
    """This process's replica of a mapping from strings to records; see `coord_client.recipes.replicated`.

    `Client.replicated` opens it, and any number of tasks may use it. It supports `replica[key]`, `in`, `len` and
    iteration. These reads come from memory. Each read of a value returns a new object, so changing that object has no
    effect. It raises `InvalidRecord` if the record cannot be decoded, and `NoAuth` if the client may not read it.

    Two reads may show different moments, if there is an `await` between them or if a thread makes them. `snapshot`,
    `keys`, `values` and `items` show one moment."""

    path: str

    def __getitem__(self, key: str) -> V:
        """Return the record of `key`. Raises `KeyError`."""

    @overload
    def get(self, key: str) -> V | None: ...
    @overload
    def get(self, key: str, default: R) -> V | R: ...
    def __contains__(self, key: str) -> bool: ...
    def __len__(self) -> int: ...
    def __iter__(self) -> Iterator[str]:
        """Iterate over a copy of the keys."""

    def snapshot(self) -> Snapshot[V]:
        """Return all records at this moment. The call copies one reference for each record."""

    def keys(self) -> KeysView[str]:
        """Return the keys of a new `snapshot`."""

    def values(self) -> ValuesView[V]:
        """Return the records of a new `snapshot`."""

    def items(self) -> ItemsView[str, V]:
        """Return the keys and records of a new `snapshot`."""

    @property
    def is_live(self) -> bool:
        """Whether the replica follows the changes. Without a connection, and during a reload, it keeps its moment."""

    def sync(self, *, timeout: float | None = None) -> None:
        """Wait until the replica shows all writes that were committed before this call, by any client.

        Raises `OperationTimeout` after `timeout` seconds."""

    def wait(self, condition: Callable[[Snapshot[V]], object], *, timeout: float | None = None) -> Snapshot[V]:
        """Wait until `condition` is true for a snapshot, and return that snapshot. Moments may be skipped.

        Raises `WaitTimeout` after `timeout` seconds."""

    def changes(self) -> AbstractContextManager[Stream[Keys]]:
        """`with replica.changes() as changes: for keys in changes: …`

        The first step yields all keys. Each further step waits for changes, and yields the keys that were written or
        deleted since the previous step. So a slow reader skips moments, and misses no key."""

    def update(
        self, function: Callable[[Draft[V]], R], *, fence: Check | None = None, timeout: float | None = None
    ) -> R:
        """Call `function` with a `Draft`, commit its changes atomically, and return its result.

        The function runs again after a conflict. If it raises an exception, nothing changes, and this call raises that
        exception. The replica shows the update when the call returns. `fence`: see `Held.fence`.

        Raises `InvalidRecord` for a value that would not be read again as an equal value. Raises `RequestTooLarge` if
        the changed records and all keys that were read exceed one request, which is 1 MiB by default.

        The call continues through lost connections. It raises `ConnectTimeout` after the client's `retry_timeout`
        without a server, and `OperationTimeout` after `timeout` seconds. An update takes effect once or not at all
        after a cancellation, and after an error that is not `definite`."""

    def set(self, key: str, value: V, *, fence: Check | None = None, timeout: float | None = None) -> None:
        """Create or replace the record of `key` by `value`. `update` explains `fence`, `timeout` and the errors."""

    def delete(self, key: str, *, fence: Check | None = None, timeout: float | None = None) -> bool:
        """Delete the record of `key`. Return False if it did not exist. `update` explains `fence` and `timeout`."""

class ReplicatedValue(Generic[V]):
    """This process's replica of one object. `Client.replicated_value` opens it, and any number of tasks may use it.

    The methods have the guarantees and the errors of the methods of `Replicated`."""

    path: str

    def __init__(self, mapping: Replicated[V], default: Callable[[], V]) -> None: ...
    @property
    def value(self) -> V:
        """A new copy of the value, from memory; the default before the first update."""

    @property
    def is_live(self) -> bool:
        """Whether the replica follows the changes. Without a connection, it keeps its value."""

    def sync(self, *, timeout: float | None = None) -> None:
        """Wait until `value` includes all writes that were committed before this call, or for `timeout` seconds."""

    def wait(self, condition: Callable[[V], object], *, timeout: float | None = None) -> V:
        """Wait until `condition` is true for the value, and return that value. Values may be skipped.

        Raises `WaitTimeout` after `timeout` seconds."""

    def update(
        self, function: Callable[[ValueDraft[V]], R], *, fence: Check | None = None, timeout: float | None = None
    ) -> R:
        """Call `function` with a `ValueDraft`, commit its changes atomically, and return its result.

        `Replicated.update` explains `fence`, `timeout` and the errors."""

    def set(self, value: V, *, fence: Check | None = None, timeout: float | None = None) -> None:
        """Replace the value by `value`. `Replicated.update` explains `fence`, `timeout` and the errors."""

class Semaphore(Lockable[Held]):
    """A limited number of permits; see the module docstring.

    Tasks and threads may share the object, and each gets its own permit. A task or thread that holds all permits and
    asks for another gets `LocalProtocolError`. Acquiring also raises `PermitsDiffer`.

    `client` is an open client, and `path` is the semaphore's znode. `permits` is the number of holders at a time, and
    must be the same for all clients. `name`, `timeout` and `margin` are the same as for `Lock`."""

    permits: int

    def __init__(
        self,
        client: _BaseClient,
        path: str,
        permits: int,
        *,
        name: str | None = None,
        timeout: float | None = None,
        margin: float = 0.0,
    ) -> None: ...
    def holders(self) -> list[Contender]:
        """Clients that hold a permit, in the order in which they got it."""

    def waiting(self) -> list[Contender]:
        """Clients that wait for a permit, in queue order."""

class ServiceRegistry:
    """Registers and finds instances of services; see the module docstring.

    `client` is an open client. `base` is the path below which the services are stored: Curator's base path."""

    base: str

    def __init__(self, client: _BaseClient, base: str) -> None: ...
    def register(self, service: Service, *, fence: Check | None = None) -> AbstractContextManager[Registration]:
        """`with registry.register(Service(…)) as registration: …`: register until the scope is left.

        `service` describes the instance. An existing registration of the same id is replaced, because it is assumed to
        be from an earlier run of this process. Raises `ConnectionLost`, `SessionExpired`.

        With a `fence` (see `Held.fence`), the service is registered only while that grant holds. After the grant's end,
        the call raises `LockLost`, and a deleted registration is not created again."""

    def names(self) -> list[str]:
        """Names of all services in the registry, sorted. A name stays for some time after its last instance."""

    def instances(self, name: str) -> list[Service]:
        """All current instances of the service `name`, sorted by id, including disabled ones.

        This costs one read per instance, so use `watch` instead of polling."""

    def refused(self, name: str) -> dict[str, bytes]:
        """Data of the znodes that are not valid instances of the service `name`, by id."""

    def watch(self, name: str) -> AbstractContextManager[Stream[list[Service]]]:
        """`with registry.watch(name) as changes: for instances in changes: …`

        Yields the current instances of the service `name`, as `instances` returns them, and again after each change.
        Raises `ConnectionLost` on entry; after that, the watch continues through connection loss and session expiry."""

class TreeCache:
    """An in-memory copy of a subtree; see the module docstring.

    A cache can be entered repeatedly, but not while it is already entered. Outside of its scope, each read raises
    `LocalProtocolError`. A lookup of an invalid path, such as a relative path, raises `BadArguments`.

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
