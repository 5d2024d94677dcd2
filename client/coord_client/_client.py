"""Typed operations on znodes, watches, transactions, leases and recipes.

    async with connect("zk1:2181,zk2:2181,zk3:2181/app", name="worker 7") as client:
        await client.create("/jobs/1", b"sleep 10", make_parents=True)
        data, stat = await client.get("/jobs/1")

Operations raise the errors listed in `coord_protocol.errors`. Any task may call them. The operations of one task are
applied in the order of its calls; between tasks there is no order.

The operations on znodes are in `coord_client._operations.base_client`. This module adds the features that are built on
them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, TypeVar, overload

from coord_client._grants.grant import DEFAULT_GRACE_PERIOD
from coord_client._operations.base_client import BaseClient
from coord_client._runtime.misuse import made_by
from coord_client._session.session import Session
from coord_client.crdt import Crdts
from coord_client.recipes._codec import codec_for
from coord_client.recipes._common.contender import Layout
from coord_client.recipes.config import ConfigCache, config, parser_for
from coord_client.recipes.counter import Counter
from coord_client.recipes.election import Election, Leadership, election_kind
from coord_client.recipes.holding import Held
from coord_client.recipes.lease import DEFAULT_TTL, Lease, LeaseKeeper, Leases
from coord_client.recipes.lock import Lock, LockLayout, lock_all, lock_kind
from coord_client.recipes.once import once_per
from coord_client.recipes.partitioner import Id, Partitioner
from coord_client.recipes.queue._queue import DEFAULT_MAX_ATTEMPTS, Queue
from coord_client.recipes.replicated._mapping import Replicated, replicated
from coord_protocol.records import ACL

if TYPE_CHECKING:
    from cattrs import Converter

V = TypeVar("V")


@made_by("connect(hosts)")
class Client(BaseClient):
    """All operations of one session. `connect` creates a client, which is unusable after the end of that scope.

    Leases, CRDTs and all recipes except `config` need coord's servers. They raise `ExtensionUnavailable` if the server
    is a ZooKeeper.
    """

    def __init__(self, *, session: Session, default_acl: tuple[ACL, ...]) -> None:
        super().__init__(session, default_acl)
        self._lease_keeper = LeaseKeeper(self)
        self.leases: Leases = Leases(self._lease_keeper, session)
        """Existing leases and sessions: `await client.leases.list()`."""
        self.crdt: Crdts = Crdts(session, default_acl)
        """Counters, registers and sets that work without a quorum: `await client.crdt.counter("/visits").add(1)`."""

    def lease(
        self, ttl: float = DEFAULT_TTL, *, name: str | None = None, meta: bytes = b"", grace_period: float = 0.0
    ) -> AbstractAsyncContextManager[Lease]:
        """Grant a lease: `async with client.lease(ttl=10, name="nightly") as lease: …`; see
        `coord_client.recipes.lease`.

        `ttl`: time to live in seconds, at least 1. `name` (by default the client's name) and `meta` are shown in the
        list of leases. Raises `NoAuth` unless the client may create children of the root, a child of the root, or the
        root of a subtree with a quota. `lock` explains `grace_period`.
        """
        return self._lease_keeper.grant(ttl, self.name if name is None else name, meta, grace_period)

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
        """Return a lock: `async with client.lock(path) as held: …`; see `coord_client.recipes.lock`.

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

        Raises `ValueError` for arguments that contradict each other, such as `shared` with several permits.
        """
        return Lock(
            client=self,
            path=path,
            kind=lock_kind(path, layout, shared=shared, permits=permits),
            make_held=Held,
            name=name,
            timeout=timeout,
            max_hold=max_hold,
            margin=margin,
            grace_period=grace_period,
        )

    def lock_all(
        self,
        *paths: str,
        name: str | None = None,
        timeout: float | None = None,
        max_hold: float | None = None,
        margin: float = 0.0,
        grace_period: float = 0.0,
        layout: LockLayout = "kazoo",
    ) -> AbstractAsyncContextManager[list[Held]]:
        """Hold several exclusive locks without a deadlock: `async with client.lock_all(a, b) as (held_a, held_b): …`.

        The locks are taken one by one, in the sorted order of their `paths`, and a repeated path is locked once. The
        block gets one `Held` for each argument, in the order of the arguments. See `coord_client.recipes.lock`.

        `timeout` limits the whole wait, in seconds. Each lock has its own `max_hold` timer, which starts with the
        block. `lock` explains `name`, `margin`, `grace_period` and `layout`.

        Raises `WaitTimeout`, and `LockLost` if any lock is lost during the block. After any error, all locks are
        released. If the session expires during the wait, the call takes all locks again in the next session.
        """
        locks = [
            self.lock(path, name=name, max_hold=max_hold, margin=margin, grace_period=grace_period, layout=layout)
            for path in paths
        ]
        return lock_all(locks, timeout)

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
        """Return an election: `async with client.election(path) as …`; see `coord_client.recipes.election`.

        `path` is the election's znode. `lock` explains `name`, `timeout`, `max_hold`, `margin` and `grace_period`.

        With the `layout` "kazoo", kazoo's `Election` can take part. With "curator", Curator's `LeaderSelector` can
        take part.
        """
        return Election(
            client=self,
            path=path,
            kind=election_kind(path, layout),
            make_held=Leadership,
            name=name,
            timeout=timeout,
            max_hold=max_hold,
            margin=margin,
            grace_period=grace_period,
        )

    def once_per(
        self,
        path: str,
        interval: float,
        *,
        wait: bool = False,
        timeout: float | None = None,
        grace_period: float = DEFAULT_GRACE_PERIOD,
    ) -> AbstractAsyncContextManager[Held | None]:
        """Run a job on one worker per `interval` seconds: `async with client.once_per(path, 60) as run: if run: …`.

        All workers pass the same `path`, where the recipe keeps its znodes. The chosen worker gets a `Held`. The other
        workers get None, or `wait` for a later period. See `coord_client.recipes.once` for the guarantee.

        With `wait`, raises `WaitTimeout` if this worker gets no period in `timeout` seconds. Raises `OperationTimeout`
        if no server answers by then; a period is skipped if this worker was just claiming it.

        `grace_period`: seconds that a running job gets to finish in a planned stop.
        """
        return once_per(self, path, interval, wait=wait, timeout=timeout, grace_period=grace_period)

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
    def queue(
        self,
        path: str,
        kind: object = bytes,
        *,
        converter: Converter | None = None,
        max_attempts: int | None = DEFAULT_MAX_ATTEMPTS,
        retry_delay: float = 1.0,
        grace_period: float = DEFAULT_GRACE_PERIOD,
    ) -> Queue[Any]:
        """Return a queue of jobs: `await client.queue(path, Job).put(job)`; see `coord_client.recipes.queue`.

        `path` is the queue's znode. `kind` is the type of the items' values. `replicated` explains `kind` and
        `converter`.

        Three arguments apply to the items that this object takes:

        - `max_attempts`: number of attempts after which an item moves to `Queue.dead_letters`; None: no limit.
        - `retry_delay`: seconds between the second and the third attempt. The second attempt has no delay. Later delays
          are 3, 7, 15, … times as long, up to a minute. The pauses of a failing consumer grow in the same way, up to 30
          times `retry_delay`.
        - `grace_period`: seconds that a running job gets to finish in a planned stop. Then the job is cancelled, and
          its item returns to the queue.
        """
        codec = codec_for(path, kind, converter)
        return Queue(
            client=self,
            path=path,
            codec=codec,
            max_attempts=max_attempts,
            retry_delay=retry_delay,
            grace_period=grace_period,
        )

    def partitions(
        self,
        path: str,
        ids: Iterable[Id],
        *,
        name: str | None = None,
        margin: float = 0.0,
        grace_period: float = DEFAULT_GRACE_PERIOD,
    ) -> Partitioner[Id]:
        """Return a worker that shares partitions: `await client.partitions(path, range(64)).run(work)`; see
        `coord_client.recipes.partitioner`.

        All workers pass the same `path`, where the recipe keeps its znodes. `ids` are the partitions that this worker
        can own: numbers, or names that are valid for znodes. `lock` explains `name`, `margin` and `grace_period`.
        """
        return Partitioner(client=self, path=path, ids=ids, name=name, margin=margin, grace_period=grace_period)

    @overload
    def counter(self, path: str, *, default: int = ..., ttl: float | None = ...) -> Counter[int]: ...
    @overload
    def counter(self, path: str, *, default: float, ttl: float | None = ...) -> Counter[float]: ...
    def counter(self, path: str, *, default: float = 0, ttl: float | None = None) -> Counter[Any]:
        """Return a counter: `await client.counter(path).add(1)`; see `coord_client.recipes.counter`.

        `path` is the counter's znode. `default` is the initial value, and its type is the type of the number. `ttl`:
        seconds without an addition after which the servers delete the znode; None: never.
        """
        return Counter(client=self, path=path, default=default, ttl=ttl)

    @overload
    def config(self, path: str, *, default: bytes = ...) -> AbstractAsyncContextManager[ConfigCache[bytes]]: ...
    @overload
    def config(
        self, path: str, *, parse: Callable[[bytes], V], default: V = ...
    ) -> AbstractAsyncContextManager[ConfigCache[V]]: ...
    @overload
    def config(
        self, path: str, kind: type[V], *, default: V = ..., converter: Converter | None = ...
    ) -> AbstractAsyncContextManager[ConfigCache[V]]: ...
    @overload
    def config(
        self, path: str, kind: object, *, default: object = ..., converter: Converter | None = ...
    ) -> AbstractAsyncContextManager[ConfigCache[Any]]: ...
    def config(
        self,
        path: str,
        kind: object = bytes,
        *,
        default: object = ...,
        parse: Callable[[bytes], Any] | None = None,
        converter: Converter | None = None,
    ) -> AbstractAsyncContextManager[ConfigCache[Any]]:
        """Keep the znode `path` in memory: `async with client.config("/mailer", Settings) as config: …`; see
        `coord_client.recipes.config`.

        `kind` is the type of the value; `replicated` explains `kind` and `converter`. For a format other than JSON,
        pass `parse` instead: a function that converts the znode's data, and raises any exception for invalid data.

        `default` is the value while the znode is missing, or has had no valid data yet. Without a default,
        `async with` raises `NoNode` or the error of the conversion. It raises `NoAuth` if the client may not read the
        znode.

        The scope begins when the value includes all earlier writes.

        With `wait=False` and a `default`, the scope begins after at most 2 s. If no server has answered, the value is
        the default, and `is_live` is False. Such a client waits for a connection only in the first 2 s after `connect`.
        """
        return config(self, path, parser_for(path, kind, parse, converter), default)

    @overload
    def replicated(self, path: str) -> AbstractAsyncContextManager[Replicated[bytes]]: ...
    @overload
    def replicated(
        self, path: str, kind: type[V], *, converter: Converter | None = ...
    ) -> AbstractAsyncContextManager[Replicated[V]]: ...
    @overload
    def replicated(
        self, path: str, kind: object, *, converter: Converter | None = ...
    ) -> AbstractAsyncContextManager[Replicated[Any]]: ...
    def replicated(
        self, path: str, kind: object = bytes, *, converter: Converter | None = None
    ) -> AbstractAsyncContextManager[Replicated[Any]]:
        """Open a replicated mapping: `async with client.replicated("/bank", Account) as accounts: …`; see
        `coord_client.recipes.replicated`.

        The records are the children of `path`. The scope begins when the replica has all earlier writes.

        `kind` is the type of the records: `bytes`, a dataclass, an attrs class, a pydantic model, or a type such as
        `int` or `list[str]`. `bytes` are stored unchanged, and other types as JSON. `converter` replaces coord's own
        converter of cattrs, for classes that need hooks. Raises `TypeError` for an unsupported type.
        """
        return replicated(self, path, kind, converter)
