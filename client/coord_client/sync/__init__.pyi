"""Client for threads, without async: the same names as `coord_client`, without `await`.

Written by `uv run --group ci python -m tests.client.sync.sync_stubs`; do not edit."""

from collections.abc import Callable, ItemsView, Iterable, Iterator, KeysView, Sequence, ValuesView
from contextlib import AbstractContextManager
from pathlib import Path
from types import TracebackType
from typing import Any, Generic, Literal, NoReturn, Self, TypeVar, overload

from cattrs import Converter

from coord_client import (
    ACL,
    CREATOR_ALL_ACL,
    CREATOR_ALL_WORLD_READ_ACL,
    OPEN_ACL_UNSAFE,
    READ_ACL_UNSAFE,
    Added,
    ApiError,
    AuthFailed,
    BadArguments,
    BadVersion,
    ChangeSet,
    Check,
    ClientClosed,
    ClusterReset,
    Code,
    ConfigState,
    ConnectionLost,
    Contender,
    CoordError,
    Create,
    Delete,
    Draft,
    EventType,
    ExtensionUnavailable,
    HistoryCompacted,
    InvalidRecord,
    LeaseInfo,
    LeaseKey,
    LockLost,
    NoAuth,
    NoCandidate,
    NodeExists,
    NoLease,
    NoNode,
    NotEmpty,
    NotReadOnly,
    Op,
    OperationTimeout,
    Permission,
    QuotaExceeded,
    RejectedData,
    RequestTooLarge,
    SessionExpired,
    SessionState,
    Set,
    Snapshot,
    StaleState,
    StaleToken,
    Stat,
    WaitTimeout,
    WatchEvent,
    Znode,
    ZnodeEvent,
)
from coord_client._client import V
from coord_client._grants.grant import ScopeEnded
from coord_client._operations.transaction import OpResult
from coord_client.crdt import Texts
from coord_client.reads import Answer, ReadConsistency
from coord_client.recipes._common.contender import Layout
from coord_client.recipes.config import T
from coord_client.recipes.counter import Number
from coord_client.recipes.lock import LockLayout
from coord_client.recipes.partitioner import Id
from coord_client.recipes.queue._producer import Producer
from coord_client.recipes.replicated._mapping import Keys, R
from coord_client.renewal import Auth, Tls

__all__ = [
    "ACL",
    "CREATOR_ALL_ACL",
    "CREATOR_ALL_WORLD_READ_ACL",
    "OPEN_ACL_UNSAFE",
    "READ_ACL_UNSAFE",
    "Added",
    "ApiError",
    "AuthFailed",
    "BadArguments",
    "BadVersion",
    "ChangeSet",
    "ChangeStream",
    "Check",
    "Client",
    "ClientClosed",
    "ClusterReset",
    "Code",
    "ConfigCache",
    "ConfigState",
    "ConnectionLost",
    "Contender",
    "CoordError",
    "Counter",
    "Crdts",
    "Create",
    "Delete",
    "Draft",
    "Election",
    "EventType",
    "ExtensionUnavailable",
    "Grant",
    "Held",
    "HistoryCompacted",
    "InvalidRecord",
    "Item",
    "Leadership",
    "Lease",
    "LeaseInfo",
    "LeaseKey",
    "Leases",
    "Lock",
    "LockLost",
    "NoAuth",
    "NoCandidate",
    "NoLease",
    "NoNode",
    "NodeExists",
    "NotEmpty",
    "NotReadOnly",
    "Op",
    "OperationTimeout",
    "Partition",
    "Partitioner",
    "Permission",
    "Queue",
    "QuotaExceeded",
    "RejectedData",
    "Replicated",
    "RequestTooLarge",
    "ScopeEnded",
    "SessionExpired",
    "SessionState",
    "Set",
    "Snapshot",
    "StaleState",
    "StaleToken",
    "Stat",
    "Stream",
    "WaitTimeout",
    "Watch",
    "WatchEvent",
    "Znode",
    "ZnodeEvent",
    "connect",
    "stop_on_signals",
]

def connect(
    hosts: str | None = None,
    *,
    profile: str | Path | None = None,
    name: str | None = None,
    auth: Auth = (),
    tls: Tls = None,
    default_acl: Iterable[ACL] | None = None,
    session_timeout: float = ...,
    connect_timeout: float | None = None,
    retry_timeout: float | None = None,
    wait: bool = True,
    read_only: bool = False,
    prefer_near: bool = True,
    drift: float = ...,
    max_request_bytes: int = ...,
) -> Client:
    """Open a session with one of `hosts` ("host:port,host:port/chroot"), and return its client.

    The client is closed by `close()`, at the end of `with connect(…) as client`, or at the interpreter's exit.

    Without `hosts`, the servers, credentials, default ACL and TLS files are chosen as by the command `coord`: from
    `COORD_SERVERS` and the other variables, then from the profile in `~/.config/coord.toml`. The default server is
    127.0.0.1:2181. Arguments take precedence. With `hosts` and without `profile`, no variable or file is read.

    Raises `OperationTimeout` if no server accepts the session in time, and `AuthFailed` if a login is refused.

    Identity and security:

    - `profile`: name of the profile to use, or the path of a profile's file, as `coord app add` writes it. The
      environment variables are then ignored.
    - `name`: shown as the holder of this client's locks and znodes, and in the list of sessions, the history and the
      audit log. The default is `host:pid`.
    - `auth`: a list of identities such as ("digest", "user:password"). ("sasl", "user:password") logs in with SASL
      DIGEST-MD5. ("kerberos", "zookeeper") logs in with a Kerberos ticket for the principal zookeeper/HOST. For
      passwords that change, see `coord_client.renewal`.
    - `tls`: True for TLS with the system's CAs, or with the TLS files of the variables or the profile.
      Otherwise `coord_client.renewal.tls_files(…)`, or an `ssl.SSLContext`. New connections use renewed files.
    - `default_acl`: ACL of each znode that the client or one of its recipes creates without an explicit ACL. By
      default, all clients can use these znodes; with `CREATOR_ALL_ACL`, only clients with the same identities can.

    Times, in seconds:

    - `session_timeout`: time for which the servers keep the session without hearing from the client.
    - `connect_timeout`: time to wait for the first connection. With 0, the servers get one second. The default is
      `session_timeout`, and up to 30 s more while a name server is slow.
    - `retry_timeout`: time for which an operation waits for a connection. The default is `session_timeout`.

    Special cases:

    - `wait`: with False, the scope begins at once, and the client connects in the background without a time limit. So
      an application can start while the servers are down. Its operations wait as they do after a lost connection.
      `Client.config` begins with its default.
    - `read_only`: also use a server that has no quorum. That server's data may be stale, and it accepts only writes
      to CRDT subtrees. Other writes raise `NotReadOnly`.
    - `prefer_near`: move the session to the nearest of `hosts`, and back to it after an outage. A move loses no request
      and no lock, but counts as a reconnect. With False, the client stays at a server until that server fails.
    - `drift`: safety margin for clocks of different speed. The client relies on the session for only (1 - drift) of
      the timeout that the server has granted. The maximum is 0.2, which leaves locks time to replace a silent server.
    - `max_request_bytes`: the setting `jute.maxbuffer` of ZooKeeper servers; coord announces its own limit. Larger
      requests raise `RequestTooLarge`."""

def stop_on_signals(client: Client, *others: Client) -> AbstractContextManager[None]:
    """`with connect(…) as client, stop_on_signals(client): …`: end the block at SIGTERM or Ctrl-C.

    `coord_client.stop_on_signals` explains the stop of `client` and of the `others`. A `SystemExit` interrupts the
    block, and the `with` swallows it. In other threads, `run` and `take` raise `SystemExit` too, which ends a thread
    without a message.
    """

class ChangeStream(Stream[ChangeSet]):
    """An iterator over the change sets of a watch, for one task. `Client.watch` opens it.

    The iteration continues through lost connections and expired sessions, and a cancelled step loses no change. It
    raises `HistoryCompacted` if the member no longer has the next change, and `NoAuth` if the client may no longer read
    the watched znode. It raises `ClusterReset` if the cluster was restored or replaced."""

    path: str

    @property
    def position(self) -> int:
        """A 64-bit number for `zxid` in this cluster. A new watch with `after=position` continues the iteration."""

    @property
    def zxid(self) -> int:
        """Zxid up to which the iteration has returned all changes. Store `position`, which names the cluster too."""

    def close(self) -> None:
        """End the iteration, also if a task waits in it. Leaving the scope of the watch does this."""

    def __next__(self) -> ChangeSet: ...

class Client(_BaseClient):
    """All operations of one session. `connect` creates a client, which is unusable after the end of that scope.

    Leases, CRDTs and all recipes except `config` need coord's servers. They raise `ExtensionUnavailable` if the server
    is a ZooKeeper."""

    leases: Leases
    crdt: Crdts

    def lease(
        self, ttl: float = ..., *, name: str | None = None, meta: bytes = b"", grace_period: float = 0.0
    ) -> AbstractContextManager[Lease]:
        """Grant a lease: `with client.lease(ttl=10, name="nightly") as lease: …`; see
        `coord_client.recipes.lease`.

        `ttl`: time to live in seconds, at least 1. `name` (by default the client's name) and `meta` are shown in the
        list of leases. Raises `NoAuth` unless the client may create children of the root, a child of the root, or the
        root of a subtree with a quota. `lock` explains `grace_period`."""

    def lock(
        self,
        path: str,
        *,
        shared: bool = False,
        permits: int = 1,
        name: str | None = None,
        timeout: float | None = None,
        max_hold: float | None = None,
        margin: float = 0.0,
        grace_period: float | None = None,
        layout: LockLayout = "kazoo",
    ) -> Lock:
        """Return a lock: `with client.lock(path) as held: …`; see `coord_client.recipes.lock`.

        - `path`: the lock's znode. It is created if it does not exist.
        - `shared`: hold the lock as a reader, together with other readers. By default, the holder excludes all others.
        - `permits`: number of holders at a time, as in a semaphore. Clients with different numbers exclude each other.
        - `name`: shown to other clients; by default the client's name.
        - `timeout`: seconds to wait before `WaitTimeout` is raised; 0: take the lock only if it is free; None: no
          limit.
        - `max_hold`: seconds after which the lock is lost and freed, even if its holder hangs. `Held.renew` restarts
          this timer. None: no limit.
        - `margin`: seconds before the lock's deadline at which the body is cancelled, for work that takes time to stop.
          The client reserves at least 5 % of the session timeout, or one second if that is less. A margin above a fifth
          of the session timeout (with the default `drift`) raises `ValueError`: one silent server would end the lock.
        - `grace_period`: seconds after the start of a planned stop at which the work is cancelled. Work that uses
          `Grant.should_stop` needs this time to end by itself. None means 20 s for a function passed to `run` or
          `running`, and 0 s for a `with` block.
        - `layout`: the names of the znodes; see below.

        coord's clients exclude each other in all layouts. The layout decides which other library can use the same path:

        - "kazoo": kazoo's `Lock`, `ReadLock` and `WriteLock`.
        - "curator": Curator's `InterProcessMutex`.
        - "curator-read-write": Curator's `InterProcessReadWriteLock`.

        Raises `ValueError` for arguments that contradict each other, such as `shared` with several permits."""

    def lock_all(
        self,
        *paths: str,
        name: str | None = None,
        timeout: float | None = None,
        max_hold: float | None = None,
        margin: float = 0.0,
        grace_period: float = 0.0,
        layout: LockLayout = "kazoo",
    ) -> AbstractContextManager[list[Held]]:
        """Hold several exclusive locks without a deadlock: `with client.lock_all(a, b) as (held_a, held_b): …`.

        The locks are taken one by one, in the sorted order of their `paths`, and a repeated path is locked once. The
        block gets one `Held` for each argument, in the order of the arguments. See `coord_client.recipes.lock`.

        `timeout` limits the whole wait, in seconds. Each lock has its own `max_hold` timer, which starts with the
        block. `lock` explains `name`, `margin`, `grace_period` and `layout`.

        Raises `WaitTimeout`, and `LockLost` if any lock is lost during the block. After any error, all locks are
        released. If the session expires during the wait, the call takes all locks again in the next session."""

    def election(
        self,
        path: str,
        *,
        name: str | None = None,
        timeout: float | None = None,
        max_hold: float | None = None,
        margin: float = 0.0,
        grace_period: float | None = None,
        layout: Layout = "kazoo",
    ) -> Election:
        """Return an election: `with client.election(path) as …`; see `coord_client.recipes.election`.

        `path` is the election's znode. `lock` explains `name`, `timeout`, `max_hold`, `margin` and `grace_period`.

        With the `layout` "kazoo", kazoo's `Election` can take part. With "curator", Curator's `LeaderSelector` can
        take part."""

    def once_per(
        self, path: str, interval: float, *, wait: bool = False, timeout: float | None = None, grace_period: float = ...
    ) -> AbstractContextManager[Held | None]:
        """Run a job on one worker per `interval` seconds: `with client.once_per(path, 60) as run: if run: …`.

        All workers pass the same `path`, where the recipe keeps its znodes. The chosen worker gets a `Held`. The other
        workers get None, or `wait` for a later period. See `coord_client.recipes.once` for the guarantee.

        With `wait`, raises `WaitTimeout` if this worker gets no period in `timeout` seconds. Raises `OperationTimeout`
        if no server answers by then; a period is skipped if this worker was just claiming it.

        `grace_period`: seconds that a running job gets to finish in a planned stop."""

    @overload
    def queue(
        self, path: str, *, max_attempts: int | None = ..., retry_delay: float = ..., grace_period: float = ...
    ) -> Queue[bytes]: ...
    @overload
    def queue(
        self,
        path: str,
        kind: type[V],
        *,
        converter: Converter | None = ...,
        max_attempts: int | None = ...,
        retry_delay: float = ...,
        grace_period: float = ...,
    ) -> Queue[V]: ...
    @overload
    def queue(
        self,
        path: str,
        kind: object,
        *,
        converter: Converter | None = ...,
        max_attempts: int | None = ...,
        retry_delay: float = ...,
        grace_period: float = ...,
    ) -> Queue[Any]: ...
    def partitions(
        self, path: str, ids: Iterable[Id], *, name: str | None = None, margin: float = 0.0, grace_period: float = ...
    ) -> Partitioner[Id]:
        """Return a worker that shares partitions: `client.partitions(path, range(64)).run(work)`; see
        `coord_client.recipes.partitioner`.

        All workers pass the same `path`, where the recipe keeps its znodes. `ids` are the partitions that this worker
        can own: numbers, or names that are valid for znodes. `lock` explains `name`, `margin` and `grace_period`."""

    @overload
    def counter(self, path: str, *, default: int = ..., ttl: float | None = ...) -> Counter[int]: ...
    @overload
    def counter(self, path: str, *, default: float, ttl: float | None = ...) -> Counter[float]: ...
    @overload
    def config(self, path: str, *, default: bytes = ...) -> AbstractContextManager[ConfigCache[bytes]]: ...
    @overload
    def config(
        self, path: str, *, parse: Callable[[bytes], V], default: V = ...
    ) -> AbstractContextManager[ConfigCache[V]]: ...
    @overload
    def config(
        self, path: str, kind: type[V], *, default: V = ..., converter: Converter | None = ...
    ) -> AbstractContextManager[ConfigCache[V]]: ...
    @overload
    def config(
        self, path: str, kind: object, *, default: object = ..., converter: Converter | None = ...
    ) -> AbstractContextManager[ConfigCache[Any]]: ...
    @overload
    def replicated(self, path: str) -> AbstractContextManager[Replicated[bytes]]: ...
    @overload
    def replicated(
        self, path: str, kind: type[V], *, converter: Converter | None = ...
    ) -> AbstractContextManager[Replicated[V]]: ...
    @overload
    def replicated(
        self, path: str, kind: object, *, converter: Converter | None = ...
    ) -> AbstractContextManager[Replicated[Any]]: ...
    def close(self) -> None:
        """End the session; its ephemeral znodes and locks are deleted at once. Further calls do nothing.

        In a child process after a fork, this also does nothing, as the session belongs to the parent. In the
        client's own thread, where a callback or `__del__` may run, the call returns before the session ends."""

    def __enter__(self) -> Self: ...
    def __exit__(self, kind: object, error: object, trace: object) -> None: ...

class ConfigCache(Generic[T]):
    """A configuration in memory. `Client.config` opens it.

    After the end of its scope, `is_live` is False, and a read of the value raises `RuntimeError`. With the async
    client, each use in another thread raises `RuntimeError` too."""

    path: str

    @property
    def value(self) -> T:
        """Latest valid value, or the default."""

    @property
    def stat(self) -> Stat | None:
        """`Stat` of the znode when it had `value`; None if the znode does not exist or had no valid value yet."""

    @property
    def version(self) -> int | None:
        """Version of the znode that holds `value`. Pass it to `set` so that a newer value is not overwritten."""

    @property
    def refused(self) -> RejectedData | None:
        """Current data of the znode and the error, if the data is invalid or unreadable; otherwise None."""

    @property
    def is_live(self) -> bool:
        """Whether the znode was read on the current connection, so that `value` follows its changes.

        This is also False after a pause of the process that the session may not have survived."""

    @property
    def since(self) -> float:
        """Time at which `is_live` last changed or the scope began, on the clock of `anyio.current_time()`."""

    def changes(self) -> AbstractContextManager[Stream[ConfigState[T]]]:
        """`with config.changes() as changes: for state in changes: …`

        Yields the current state, then each newer one. A slow reader skips states that were replaced in the meantime,
        but always receives the newest. The iteration ends with the configuration's scope, or with its client."""

    def refresh(self) -> None:
        """Read the znode now, so that `value` includes this client's own writes. Raises the errors of a connection."""

class Counter(Generic[Number]):
    """A number in a znode, with exactly-once additions. `Client.counter` returns it."""

    path: str
    default: Number

    def value(self) -> Number:
        """Return the number, or the default if the znode does not exist.

        Raises `InvalidRecord` if the znode's data is not a number."""

    def add(self, amount: Number, *, fence: Check | None = None) -> Added[Number]:
        """Add `amount`, which may be negative. Creates the znode and its parents if they are missing.

        `fence`: see `Held.fence`. Raises `InvalidRecord` if the znode's data is not a number, and `BadArguments` if
        the sum would have more than 64 characters."""

class Crdts:
    """The data types of CRDT subtrees; see `coord_client.crdt`. `Client.crdt` is this object."""

    def counter(self, path: str) -> _CrdtCounter:
        """Return the counter at `path`, in a subtree with `kind=crdt type=counter`.

        The ordinary counter, which needs no policy and gives unique values, is `Client.counter`."""

    def max_register(self, path: str) -> _CrdtMaxRegister:
        """Return the max-register at `path`, in a subtree with `kind=crdt type=max`."""

    def register(self, path: str) -> _CrdtRegister:
        """Return the register at `path`, in a subtree with `kind=crdt type=register`."""

    def grow_only_set(self, path: str) -> _CrdtSet:
        """Return the set at `path`, in a subtree with `kind=crdt type=set`."""

class Election(_Lockable[Leadership]):
    """A candidate in a leader election, or an observer of it. `Client.election` returns it.

    `with` and `acquire` return when we are the leader."""

    def leader(self) -> Contender | None:
        """Return the current leader, or None if there is no candidate."""

    def candidates(self) -> list[Contender]:
        """All candidates, the leader first."""

    def watch_leader(self) -> AbstractContextManager[Stream[Contender | None]]:
        """`with election.watch_leader() as leaders: for leader in leaders: …`

        Yields the current leader and then each new leader; None while there is no leader. A leader that leads only for
        a short time may be skipped. Continues through connection loss and session expiry."""

class Grant:
    """Something that this client holds: a lock, a permit, a leadership, a partition, a lease or an item.

    A loss cancels the work under the grant at once. A *planned stop* sets the flag `should_stop`, and cancels the work
    after the `grace_period` of its recipe. The grant then stays valid for the work's clean-up, for up to 5 s. If the
    work holds further grants, such as the item of a running job, the cancellation also waits for their grace periods.

    Any thread may call `check`, `should_stop`, `remaining` and `fence`."""

    token: int

    def fence(self) -> Check:
        """Return an operation for a transaction, which then raises `LockLost` if we no longer hold the grant.

        The writes of recipes accept it as their argument `fence`."""

    def release(self) -> None:
        """Give up the grant, without waiting.

        This is a planned stop of the grant's `with` block, which then ends without an error. The end of that block
        frees the grant. After `acquire`, and for an `Item`, the grant ends at once."""

    def should_stop(self) -> bool:
        """Return whether the work should end, because a planned stop has begun, or because the grant has ended.

        In a planned stop, the work has its recipe's `grace_period` to finish a step and save its state."""

    def check(self) -> None:
        """Raise `LockLost` if the grant is lost or released. During a planned stop, we still hold the grant.

        With the client for threads, this call also raises the `ScopeEnded` that ends a grace period."""

    @property
    def lost(self) -> str | None:
        """Reason why the grant is lost or released; None while we hold the grant, also during a planned stop."""

    @property
    def deadline(self) -> float:
        """Time until which the grant is known to be held, on the clock of `anyio.current_time()`.

        Each answered ping or keep-alive extends the deadline. The grant ends earlier if another client revokes it."""

    def remaining(self) -> float:
        """Return the seconds until the deadline, or until the end of a clean-up; 0 if the grant has ended."""

    def sleep(self, seconds: float) -> None:
        """Sleep for `seconds`. Use this in place of `time.sleep` and `asyncio.sleep`.

        A planned stop ends one call early. Later calls take their full time, so that a loop that ignores the stop does
        not spin. Raises `LockLost` if the grant is lost or released."""

    def wait_for_stop(self, timeout: float | None = None) -> None:
        """Wait until `should_stop` returns True. Raises `WaitTimeout` after `timeout` seconds."""

    def wait_lost(self, timeout: float | None = None) -> str:
        """Wait until the grant is lost or released, and return the reason.

        Use this after `acquire`, and in tasks that are not cancelled with the grant's block. Raises `WaitTimeout` if
        the grant is still held after `timeout` seconds."""

class Held(Grant):
    """A lock, a permit or the run of a periodic job that this client holds."""

    path: str
    name: str
    znode: str

    def release(self) -> None:
        """Begin a planned stop of the `with` block, without waiting. After `acquire`, the grant ends at once."""

    def renew(self) -> None:
        """Restart the `max_hold` timer, to show that the work is making progress. This sends no request.

        Any thread may call it. Raises `LockLost` if the lock is already lost or released."""

class Item(Grant, Generic[V]):
    """An item that this client holds. A job that returns counts as finished, and its item is consumed.

    A job that may take longer than its queue's `grace_period` can check `should_stop`, save its progress, and call
    `release`."""

    path: str
    name: str
    data: bytes
    attempt: int
    last_error: str | None

    @property
    def value(self) -> V:
        """The item's data as an object of the queue's type. Raises `InvalidRecord` if the data cannot be decoded."""

    @property
    def is_over(self) -> bool:
        """Whether the item was consumed, requeued or released."""

    def consume(self, *operations: Op, fence: Check | None = None) -> None:
        """Delete the item now, in one transaction with `operations`. Leave the body after this.

        If one of `operations` fails, raises its error, with `op_index` counted within `operations`; we still hold the
        item then. Raises `LockLost` if we no longer held the item. `fence`: the fence of another grant."""

    def requeue(self) -> None:
        """Move the item to the end of its queue, with all its attempts again. Leave the body after this.

        A dead letter returns to the queue from which it came. Raises `LockLost` if we no longer held the item."""

    def release(self, *, delay: float | None = None) -> None:
        """Return the item to the queue. The body is cancelled without a grace period, as it need not finish the job.

        `delay`: seconds before the next attempt, in place of the queue's growing delay. To store an error with the
        item, raise the error directly after this call.

        The take counts like a failed attempt, except in a planned stop. After the end of the body, the call does
        nothing."""

class Leadership(Held):
    """The leadership of an election: a `Held` that the leader can end with `release` or `hand_over`.

    The token is higher than the token of every earlier leader. Refuse requests that carry an older token."""

    def hand_over(self, name: str) -> None:
        """Hand the leadership to the candidate `name`: the body stops, and then that candidate leads.

        It ends like `release`. Raises `NoCandidate`, and we stay the leader, if no other candidate has this name. If
        the successor has left the queue when the body ends, the next candidate leads."""

class Lease(Grant):
    """A lease that this client keeps alive. Its token is its id."""

    key: LeaseKey
    id: int
    name: str
    ttl: float

    def release(self) -> None:
        """Begin a planned stop of the lease's `with` block, without waiting. The block's end revokes the lease."""

    def detach(self) -> LeaseKey:
        """Keep the lease at the end of the scope, and return its key.

        The lease then ends after its ttl, unless a process takes it over with the key."""

    @overload
    def create(
        self,
        path: str,
        data: bytes = ...,
        *,
        sequence: bool = ...,
        acl: Sequence[ACL] | None = ...,
        make_parents: bool = ...,
        include_stat: Literal[False] = ...,
    ) -> str: ...
    @overload
    def create(
        self,
        path: str,
        data: bytes = ...,
        *,
        sequence: bool = ...,
        acl: Sequence[ACL] | None = ...,
        make_parents: bool = ...,
        include_stat: Literal[True],
    ) -> tuple[str, Stat]: ...

class Leases:
    """The leases and sessions of the cluster. `Client.leases` is this object. `Client.lease` adds a lease."""

    def resume(self, key: LeaseKey, *, grace_period: float = 0.0) -> AbstractContextManager[Lease]:
        """Take over a lease: `with client.leases.resume(LeaseKey.parse(text)) as lease: …`.

        `key` is the `Lease.key` of a lease that was detached, or whose holder has died. Raises `NoLease` if the lease
        has ended. `Client.lock` explains `grace_period`."""

    def revoke(self, key: LeaseKey) -> None:
        """End the lease with this `key` now, and delete its znodes.

        Raises `NoLease` if the lease has ended already. An operator needs no key: see `coord.admin`."""

    def get(self, lease_id: int, *, with_znodes: bool = True) -> LeaseInfo:
        """Return the lease or session `lease_id`. `with_znodes` is the same as in `list`. Raises `NoLease`."""

    def list(self, kind: Literal["", "lease", "session"] = "", *, with_znodes: bool = True) -> list[LeaseInfo]:
        """List the leases and sessions, or only those of one `kind`, with their names, znodes and remaining times.

        The list is read in pages. `LeaseInfo.znodes` has paths on the server, which include the chroot, because some
        znodes may be outside of the chroot. ACLs may hide paths and names: see `LeaseInfo`. Without `with_znodes`, the
        znodes are only counted."""

class Lock(_Lockable[Held]):
    """A fair lock, which `Client.lock` returns.

    The lock is not re-entrant, not even for a reader, because a writer may wait between the reader's two requests. A
    reader cannot become a writer. With several permits, each task or thread gets its own permit."""

    def holders(self) -> list[Contender]:
        """Return the holders, the oldest first: one writer, several readers, or the owners of permits.

        The list is empty if the lock is free."""

    def contenders(self) -> list[Contender]:
        """Return the holders, and then the waiting clients in the order of the queue."""

class Partition(Held, Generic[Id]):
    """A partition that this worker owns. Its token is higher than the token of each earlier owner of the partition."""

    id: Id

class Partitioner(Generic[Id]):
    """One worker of a group that shares partitions. `Client.partitions` returns it."""

    path: str
    name: Any

    def run(self, work: Callable[[Partition[Id]], object]) -> NoReturn:
        """Join the group, and call `work` for each partition that this worker gets, until this call is cancelled.

        The calls of `work` run at the same time. If a partition moves, or this call is cancelled, `work` gets a planned
        stop, in which it still owns the partition: see `Grant`. A loss stops it like the block of a lock.

        If `work` returns, the worker keeps the partition. If `work` raises an error, the error is logged, and `work` is
        called again after a pause. So one bad partition does not stop the other partitions.

        Continues through connection loss and session expiry. Raises `ClientClosed`, `NoAuth`, and `RequestTooLarge` if
        the list of partitions does not fit into a request."""

    def running(self, work: Callable[[Partition[Id]], object]) -> AbstractContextManager[None]:
        """`with partitioner.running(work): …`: call `run` with `work` in the background, and log its errors.

        The end of the scope is a planned stop: it leaves the group, and waits for all calls of `work`."""

class Queue(Generic[V]):
    """A queue with at-least-once delivery, which `Client.queue` returns. Several tasks may share the object."""

    path: str
    max_attempts: int | None
    retry_delay: float
    grace_period: float
    producer: Producer[V]

    @property
    def dead_letters(self) -> Queue[V]:
        """The items that had their last attempt, as a queue without a limit of attempts. See `Item.requeue`."""

    def put(self, value: V, priority: int = ..., *, delay: float = 0.0, fence: Check | None = None) -> str:
        """Add an item with `value`, and return its name when it is committed. Creates missing parents.

        The item keeps its name: see `Item.name`. Logs, `coord queue` and `coord history` show it.

        `priority`: 0 is taken first, 999 last. Raises `ValueError` for another number. `delay`: seconds before the
        item is due. Time without a leader does not count. `fence`: see `Held.fence`.

        A value that a consumer could not read again is not sent: it raises `InvalidRecord`, or `TypeError` in a queue
        of bytes."""

    def put_all(
        self, values: Iterable[V], priority: int = ..., *, delay: float = 0.0, fence: Check | None = None
    ) -> list[str]:
        """Add an item for each of `values`, in one transaction of at most 1 MB: either all are added or none.

        Returns the names of the items. `put` explains `priority`, `delay` and `fence`."""

    def size(self) -> int:
        """Return the number of items, including those that are held or delayed."""

    def requeue_dead_letters(self) -> int:
        """Move the dead letters back to the queue, with all their attempts again. Return their number.

        Dead letters that a client holds stay."""

    def requeue(self, names: Iterable[str]) -> list[str]:
        """Move the items and dead letters with these `names` to the end of the queue.

        They are due at once, and have all attempts again.

        Returns the names of the moved items. An item that is missing, or that a client holds, is skipped."""

    def drop(self, names: Iterable[str]) -> list[str]:
        """Delete the items and dead letters with these `names`.

        Returns the names of the deleted items. An item that is missing, or that a client holds, is skipped."""

    def run(self, work: Callable[[Item[V]], object]) -> NoReturn:
        """Take one item after the other, and call `work` with it like the body of `take`, until this call is cancelled.

        A cancellation is a planned stop: `work` finishes its item, and no further item is taken. If `work` has not
        ended after the queue's `grace_period`, it is cancelled, and the item returns to the queue.

        An error of `work` is logged, and counts as a failed attempt. Continues through connection loss and session
        expiry. Raises `ClientClosed`, and errors such as `NoAuth` that prevent all takes."""

    def running(self, work: Callable[[Item[V]], object]) -> AbstractContextManager[None]:
        """`with queue.running(work): …`: call `run` with `work` in the background, and log its errors.

        The end of the scope is a planned stop: it waits until `work` has finished its item."""

    def take(self, *, timeout: float | None = None) -> AbstractContextManager[Item[V]]:
        """`with queue.take() as item: …`: take the first item that is free and due.

        Raises `WaitTimeout` if no item was free for `timeout` seconds, and `OperationTimeout` if no server answers
        then. We hold nothing after these errors. With a `timeout` of 0, the call waits for no item; it may raise
        `ConnectionLost`. On exit, raises `LockLost` if we no longer hold the item. An item that this client may not
        read raises `NoAuth`, and counts as a failed attempt.

        A planned stop of the client, or of a grant around the call, waits for the body. Later calls get no item.

        After its timeout, the call waits up to one more second for the server's last answer."""

class Replicated(Generic[V]):
    """This process's replica of a mapping from strings to records; see `coord_client.recipes.replicated`.

    `Client.replicated` opens it, and any number of tasks may use it. It supports `replica[key]`, `in`, `len` and
    iteration. These reads come from memory. Each read of a value returns a new object, so changing that object has no
    effect. It raises `InvalidRecord` if the record cannot be decoded, and `NoAuth` if the client may not read it.

    Two reads may show different moments, unless one task makes them without a pause. `snapshot`, `keys`, `values` and
    `items` show one moment.

    The async client's replica raises `RuntimeError` in other threads. Give such a thread a `snapshot`."""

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
        """Whether the replica gets each change as soon as its server has that change.

        This is False without a connection, after a pause of the process that the session may not have survived, and
        until the replica has all changes that it has missed."""

    def sync(self, *, timeout: float | None = None) -> None:
        """Wait until the replica shows all writes that were committed before this call, by any client.

        Raises `OperationTimeout` after `timeout` seconds."""

    def wait(self, condition: Callable[[Snapshot[V]], object], *, timeout: float | None = None) -> Snapshot[V]:
        """Wait until `condition` is true for a snapshot, and return that snapshot. Moments may be skipped.

        Each snapshot has all writes that were committed before this call. The call continues through lost connections.

        After `timeout` seconds, the call syncs and checks the condition one last time. It then raises `WaitTimeout`, or
        `OperationTimeout` if no server answers. Raises `NoAuth` if the client may no longer read the records."""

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

        The call continues through lost connections. It raises `OperationTimeout` after `timeout` seconds, or after
        the client's `retry_timeout` without a server. An update takes effect once or not at all
        after a cancellation, and after an error that is not `definite`."""

    def set(self, key: str, value: V, *, fence: Check | None = None, timeout: float | None = None) -> None:
        """Create or replace the record of `key` by `value`. `update` explains `fence`, `timeout` and the errors."""

    def delete(self, key: str, *, fence: Check | None = None, timeout: float | None = None) -> bool:
        """Delete the record of `key`. Return False if it did not exist. `update` explains `fence` and `timeout`."""

    def register(self, key: str, value: V, *, fence: Check | None = None) -> AbstractContextManager[None]:
        """`with servers.register(name, Server(…)): …`: keep `value` as the record of `key` during the block.

        The record is an ephemeral znode. If the process dies, the servers delete the record when its session expires.
        A running process creates a deleted record again, with the latest value that this replica has written to `key`.
        It logs a warning if that is refused. The block is never cancelled, because a registration excludes no other
        process. After a normal exit with a connection, this replica no longer has the record.

        The call replaces another process's registration of `key`, which is usually from before a restart. Raises
        `NodeExists` if `key` has an ordinary record, and `ValueError` if this replica has registered `key` already.

        While another process has replaced this registration, an update that writes `key` raises `NodeExists`.

        With a `fence` (see `Held.fence`), the record is created only while that grant holds, also by an update."""

class Stream(Generic[T]):
    """Items that arrive over time, for one reader: `for item in stream: …`. A cancelled step loses no item."""

    def next(self, timeout: float | None = None) -> T:
        """Wait for the next item, and return it.

        Raises `WaitTimeout` after `timeout` seconds. If the items come from the cluster, the call first sends a sync,
        also with a timeout of 0, and raises `OperationTimeout` if no server answers it. The stream stays usable, and
        loses no item. A stream that reads its items from the server needs a timeout that is longer than these reads;
        with 0, they get one second.

        Raises `RuntimeError` if the stream has ended."""

    def __iter__(self) -> Self: ...
    def __next__(self) -> T: ...

class Watch:
    """A one-shot watch: the next change after a read such as `Client.get_and_watch`. One task may wait for it."""

    def wait(self, timeout: float | None = None) -> WatchEvent:
        """Wait for the event. Raises `SessionExpired` or `ClientClosed` if the watch has ended.

        Raises `WaitTimeout` after `timeout` seconds, or `OperationTimeout` if no server answers a sync then, also with
        a timeout of 0. The watch stays set in both cases, so call `cancel` if you do not wait again.

        Raises `RuntimeError` if `cancel` is called before the event."""

    @property
    def has_fired(self) -> bool:
        """True if the change has happened."""

    @property
    def is_cancelled(self) -> bool:
        """True if `cancel` was called."""

    def add_callback(self, callback: Callable[[WatchEvent], None]) -> None:
        """Have `callback` called with the event, in the task that reads the connection. It must not wait.

        `callback` is called at once if the event has arrived already, for example with the answer to the read.
        Otherwise its exceptions are logged."""

    def cancel(self) -> None:
        """Stop waiting for the change. The client removes the server's watch unless another `Watch` shares it."""

class _BaseClient:
    """The state of a session, and its reads, writes, transactions and watches."""

    name: str
    default_acl: tuple[ACL, ...]

    @property
    def state(self) -> SessionState:
        """CONNECTED, SUSPENDED or LOST; see `coord_client._session.session`."""

    def states(self) -> AbstractContextManager[Stream[SessionState]]:
        """Iterate over the current and later states: `with client.states() as s: for state in s: …`."""

    @property
    def session_id(self) -> int:
        """Id of the session; 0 between the expiry of a session and the start of the next session."""

    @property
    def is_read_only(self) -> bool:
        """Whether the server of the latest connection had no quorum; see `read_only` of `connect`."""

    @overload
    def create(
        self,
        path: str,
        data: bytes = ...,
        *,
        ephemeral: bool = ...,
        sequence: bool = ...,
        acl: Sequence[ACL] | None = ...,
        make_parents: bool = ...,
        lease: LeaseKey | None = ...,
        container: bool = ...,
        ttl: float | None = ...,
        include_stat: Literal[False] = ...,
    ) -> str: ...
    @overload
    def create(
        self,
        path: str,
        data: bytes = ...,
        *,
        ephemeral: bool = ...,
        sequence: bool = ...,
        acl: Sequence[ACL] | None = ...,
        make_parents: bool = ...,
        lease: LeaseKey | None = ...,
        container: bool = ...,
        ttl: float | None = ...,
        include_stat: Literal[True],
    ) -> tuple[str, Stat]: ...
    def ensure_path(self, path: str, *, acl: Sequence[ACL] | None = None) -> None:
        """Create `path` and its missing parents, with `acl` or the client's `default_acl`. Existing znodes are kept.

        A znode that a recipe has created as a parent stays temporary: the servers delete it after its last child."""

    def delete(self, path: str, version: int = ..., *, recursive: bool = False) -> None:
        """Delete the znode `path`. Raises `NoNode`, `NotEmpty`, `BadVersion`.

        `version`: the `Stat.version` that the znode must have; -1 accepts any version.

        `recursive` first deletes the znode's descendants, from the leaves up, in transactions of up to 500 znodes. Each
        transaction checks `version`. So the deletion is not atomic: after an error that is not `definite`, a part of
        the subtree may be deleted. With `recursive`, `NotEmpty` means that other clients keep creating znodes there.
        As in kazoo, a recursive deletion of a missing znode does nothing."""

    def set(self, path: str, data: bytes, version: int = ...) -> Stat:
        """Write `data` to the znode `path`, and return its new `Stat`. Raises `NoNode`, `BadVersion`.

        `version`: the `Stat.version` that the znode must have; -1 accepts any version."""

    def put(self, path: str, data: bytes, *, acl: Sequence[ACL] | None = None, make_parents: bool = False) -> Stat:
        """Write `data` to the znode `path`, or create the znode if it does not exist. Return its new `Stat`.

        `acl` and `make_parents` apply to a creation, as in `create`. Raises `NoNode` for a missing parent."""

    def set_acl(self, path: str, acl: Sequence[ACL], version: int = ...) -> Stat:
        """Replace the ACL of the znode `path` by `acl`. Raises `NoNode`, `BadVersion`.

        `version`: the `Stat.aversion` that the znode must have; -1 accepts any version."""

    def transaction(self, *operations: Op) -> list[OpResult]:
        """Apply all `operations` or none, and return one result for each.

        `client.transaction(held.fence(), Set("/jobs/7", b"done"), Delete("/todo/7"))`

        The result is the znode's path for a `Create`, its `Stat` for a `Set`, and None for a `Delete` or a `Check`.

        Raises the error of the operation that was refused. The error's `op_index` is the index of that operation."""

    def get(self, path: str) -> Znode:
        """Return the data and the `Stat` of the znode `path`. Raises `NoNode`."""

    def get_and_watch(self, path: str) -> tuple[Znode, Watch]:
        """Like `get`, and watch `path` for the next write or the deletion. No watch is set if `NoNode` is raised."""

    def exists(self, path: str) -> Stat | None:
        """Return the `Stat` of the znode `path`, or None if it does not exist."""

    def exists_and_watch(self, path: str) -> tuple[Stat | None, Watch]:
        """Like `exists`, and watch `path` for the next write, the deletion or the creation."""

    def count_descendants(self, path: str) -> int:
        """Return the number of znodes below `path`, at any depth, without listing them. Raises `NoNode`."""

    def get_children(self, path: str, *, in_pages: bool = False) -> list[str]:
        """Return the names of the children of `path`, in no defined order. Raises `NoNode`.

        By default, one reply of at most 64 MiB has all names, from one state of the tree. With `in_pages`, the list
        can have any length, but its pages may show different states. A ZooKeeper sends the whole list in both cases."""

    def get_children_and_watch(self, path: str) -> tuple[list[str], Watch]:
        """Like `get_children`, and watch for the next child created or deleted, or the deletion of `path`."""

    def get_acl(self, path: str) -> tuple[tuple[ACL, ...], Stat]:
        """Return ACL and `Stat` of the znode `path`. Raises `NoNode`, `NoAuth`."""

    def reads(self, consistency: ReadConsistency = "session", *, max_age: float | None = None) -> _Reads:
        """Choose a consistency for reads: `client.reads("linearizable").get(path)`; see `coord_client.reads`.

        `consistency` is one of:

        - "session": the client sees its own writes, and never an older state than before. Other reads do the same.
        - "any": the state that the server has. With `connect(read_only=True)`, the server needs no quorum.
        - "linearizable": everything that was committed before the call.
        - "leader": only the leader answers. The client moves its connection to the leader.

        `max_age`: highest accepted age of the server's state, in seconds. Requires a coord server."""

    def sync(self, path: str = "/", *, at_least: int | None = None) -> None:
        """Wait until the server has applied all writes committed before this call, so that later reads see them.

        `at_least`: the `position()` of another client. The call then waits only if this client has not seen that state
        yet. Raises `ClusterReset` for a position of another cluster, or from before a restore.

        `path` is sent to the server, as in ZooKeeper. The call covers the writes to all paths."""

    def position(self) -> int:
        """Return a 64-bit number for the newest state that this client has seen.

        Any client can pass it to `sync` as `at_least`, or to `watch` as `after`."""

    def add_auth(self, scheme: str, auth: str | bytes) -> None:
        """Add an identity, now and after each reconnect: for example `scheme` "digest" with `auth` "user:password".

        Raises `AuthFailed`; the server then closes the connection, and the client reconnects without the identity."""

    def who_am_i(self) -> list[tuple[str, str]]:
        """Return the identities of the connection as (scheme, user)."""

    def watch(
        self, path: str, *, recursive: bool = False, after: int | Literal["now"] = "now"
    ) -> AbstractContextManager[ChangeStream]:
        """`with client.watch(path) as changes: for change_set in changes: …`: follow each change of `path`.

        The watch covers the znode, and the creation and deletion of its children. With `recursive`, it covers all
        znodes in the subtree. `path` need not exist.

        The watch delivers one `ChangeSet` for each transaction, with the data and the `Stat` of each change. It misses
        nothing, also across lost connections and expired sessions. `coord_client._operations.changes` has the details.

        The watch begins with the first change after `after`, which is a `ChangeStream.position` or a zxid. With "now",
        it begins after all writes that are acknowledged so far. Raises `HistoryCompacted` if the server lacks these
        changes, and `ClusterReset` for a position of another cluster, or from before a restore.

        In a CRDT subtree, the watch shows a write only when the log has merged it. A read may show that write earlier.

        Raises `ExtensionUnavailable` on ZooKeeper. `get_and_watch` and `Client.config` work there."""

class _CrdtCounter:
    """A whole number that clients add to at any server, also without a quorum. `Crdts.counter` returns it.

    Two additions may return the same value, so do not use it for ids or limits. `Client.counter` is the
    ordinary counter: it needs no policy, and puts all additions in one order."""

    def add(self, amount: int = 1) -> int:
        """Add `amount`, which may be negative, and return the value on this server.

        Raises `ApiError` if this client has begun 1,000 further additions while an earlier addition still has no
        reply."""

    def value(self) -> int:
        """Return the value on this server; 0 if no client has added to it."""

class _CrdtMaxRegister:
    """The highest whole number that any client has written. `Crdts.max_register` returns it."""

    def write(self, number: int) -> int:
        """Raise the value to `number` unless it is higher already, and return the value on this server."""

    def value(self) -> int | None:
        """Return the value on this server, or None if no client has written a value.

        Creating the znode without data, as `Client.ensure_path` does, writes 0."""

class _CrdtRegister:
    """One line of text, or several texts if clients have written at the same time. `Crdts.register` returns it."""

    def read(self) -> Texts:
        """Return the current texts, which are empty if no client has written a text."""

    def write(self, text: str, seen: bytes | None = None) -> Texts:
        """Replace the texts that were read with `seen`, or by default all texts that this server has.

        A text that this server has not received yet is not replaced. An empty `text` clears the register: a read then
        returns no texts, unless another client has written a text at the same time.

        Returns the current texts. Raises `ConnectionLost` if the reply is lost: the write may have been applied."""

class _CrdtSet:
    """A set of names that only grows. Each element is a child of the set's znode. `Crdts.grow_only_set` returns it."""

    def add(self, element: str) -> None:
        """Add `element`, which must be a valid name of a znode. Adding it again has no effect."""

    def contains(self, element: str) -> bool:
        """Return whether this server has `element`."""

    def elements(self) -> frozenset[str]:
        """Return the elements that this server has. The set is empty if its znode does not exist."""

H = TypeVar("H", bound=Held)

class _Lockable(Generic[H]):
    """A grant that is held by a `with` block, or from `acquire` to `release`.

    When the grant is lost, its block is cancelled, each later write from the block raises, and the `with` statement
    raises `LockLost`. `coord_client._grants.blocks` has the exact rule.

    Tasks and threads may share the object, and then wait for each other. A task or thread that already holds the grant
    through the same client, with any object, gets `RuntimeError`."""

    path: str
    name: str
    timeout: float | None
    margin: float
    grace_period: float | None
    max_hold: float | None

    def acquire(self, *, timeout: float | None = None) -> H:
        """Acquire the grant without a scope, and hold it until any task or thread calls `release`.

        Returns a `Held`. A loss interrupts nothing and refuses no write: use `check()` and `fence()` of the result.
        The client frees a lost grant by itself, after the time for the clean-up.

        `timeout`: seconds to wait. None uses the object's timeout, and `math.inf` waits without a limit. With 0, the
        call waits for no other holder. After the timeout, it waits at most 1 s for the server's last answer.

        Raises `WaitTimeout` if another holder has the grant until the timeout, and `OperationTimeout` if no server
        answers. Our znode is then deleted. If the session expires, the wait continues in the next session."""

    def release(self, held: H | None = None) -> None:
        """Release the grant after `acquire`, and delete our znode. Raises `LockLost` if the grant was lost before.

        `held`: the result of `acquire`. Always pass it if another task or thread has called `acquire`. Without it, the
        call releases the caller's own latest grant, or else the object's only grant. It raises `RuntimeError` if there
        is no such grant. With `held`, the call does nothing if the grant was released before."""

    def run(self, work: Callable[[H], R]) -> R:
        """Acquire the grant, call `work` with it, and start again whenever the grant ends. Return the result of `work`.

        `work` runs in a task of its own. It is stopped like a `with` block if the grant is lost. A cancellation of this
        call is a planned stop (see `Grant`), and is raised when `work` has ended.

        The call continues through connection loss and session expiry. It also starts again if `work` raises these
        errors, `OperationTimeout`, or `LockLost` of any grant. So `work` must be able to start again at any point, even
        after it has returned just when the grant was lost.

        Work that is cancelled by `Grant.release`, or that returns None after that call, also starts again.

        Any other error of `work` is raised after the release. Raises `WaitTimeout` and `ClientClosed`."""

    def running(self, work: Callable[[H], object]) -> AbstractContextManager[None]:
        """`with election.running(work): …`: call `run` with `work` in the background, until `work` returns.

        The scope begins at once, also without a connection. If `work` raises an error, the error is logged, and this
        client competes again after a pause. The end of the scope is a planned stop: it waits for `work`, and releases
        the grant."""

    def __enter__(self) -> H:
        """Acquire the grant for the block. Raises the errors of `acquire`."""

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None: ...

class _Reads:
    """Reads of one consistency. `Client.reads` returns it."""

    def get(self, path: str) -> Answer[Znode]:
        """Return the data and the `Stat` of the znode `path`. Raises `NoNode`, `StaleState`."""

    def exists(self, path: str) -> Answer[Stat | None]:
        """Return the `Stat` of the znode `path`, or None if it does not exist. Raises `StaleState`."""

    def get_children(self, path: str) -> Answer[list[str]]:
        """Return the names of the children of `path`, in any order. Raises `NoNode`, `StaleState`."""
