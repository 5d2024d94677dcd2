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

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, TypeVar

from coord_client._admin.admin import Admin
from coord_client._history.pages import HistoryReader
from coord_client._history.queries import ClusterHistory
from coord_client._operations.base_client import BaseClient
from coord_client._operations.leases import DEFAULT_TTL, Lease, LeaseKeeper, Leases
from coord_client._session.session import Session
from coord_client.crdt import Crdts
from coord_client.recipes._common.queueing import Layout
from coord_client.recipes.election import Election
from coord_client.recipes.holding import Held
from coord_client.recipes.lock import Lock
from coord_client.recipes.once import once_per
from coord_protocol.records import ACL

if TYPE_CHECKING:
    from coord_client.recipes.codec import Codec
    from coord_client.recipes.replicated._replica import Replicated

S = TypeVar("S")


class Client(BaseClient):
    """All operations of one session. `connect` creates a client, which is unusable after the end of that scope.

    `lease`, `leases`, `history`, `crdt` and `admin` are coord's extensions. Their calls raise `ExtensionUnavailable` if
    the server is a ZooKeeper.
    """

    def __init__(self, session: Session, default_acl: tuple[ACL, ...]) -> None:
        super().__init__(session, default_acl)
        self._lease_keeper = LeaseKeeper(self)
        self.leases: Leases = Leases(self._lease_keeper, session)
        """Existing leases and sessions: `await client.leases.list()`."""
        self.history: ClusterHistory = ClusterHistory(HistoryReader(self))
        """Past changes, holders and values of znodes: `await client.history.holders("/locks/report")`."""
        self.crdt: Crdts = Crdts(session, default_acl)
        """Counters, registers and sets that work without a quorum: `await client.crdt.counter("/visits").add(1)`."""
        self.admin: Admin = Admin(self)
        """The cluster's status, members and policies: `await client.admin.status()`."""

    def lease(
        self, ttl: float = DEFAULT_TTL, *, name: str | None = None, meta: bytes = b""
    ) -> AbstractAsyncContextManager[Lease]:
        """Grant a lease: `async with client.lease(ttl=10, name="nightly") as lease: …`; see
        `coord_client._operations.leases`.

        `ttl`: time to live in seconds, at least 1. `name` (by default the client's name) and `meta` are shown in the
        list of leases.
        """
        return self._lease_keeper.grant(ttl, self.name if name is None else name, meta)

    def lock(
        self,
        path: str,
        *,
        name: str | None = None,
        timeout: float | None = None,
        margin: float = 0.0,
        layout: Layout = "kazoo",
        extra_patterns: tuple[str, ...] = (),
    ) -> Lock:
        """Return a lock: `async with client.lock(path) as held: …`; see `coord_client.recipes.lock`.

        `Lock` explains `path`, `name`, `timeout`, `margin`, `layout` and `extra_patterns`.
        """
        return Lock(self, path, name=name, timeout=timeout, margin=margin, layout=layout, extra_patterns=extra_patterns)

    def election(
        self,
        path: str,
        *,
        name: str | None = None,
        timeout: float | None = None,
        margin: float = 0.0,
        layout: Layout = "kazoo",
    ) -> Election:
        """Return an election: `async with client.election(path) as …`; see `coord_client.recipes.election`.

        `Election` explains `path`, `name`, `timeout`, `margin` and `layout`.
        """
        return Election(self, path, name=name, timeout=timeout, margin=margin, layout=layout)

    def once_per(
        self, path: str, interval: float, *, wait: bool = False, timeout: float | None = None
    ) -> AbstractAsyncContextManager[Held | None]:
        """Run a job on one worker per `interval` seconds: `async with client.once_per(path, 60) as run: if run: …`.

        All workers pass the same `path`, where the recipe keeps its znodes. The chosen worker gets a `Held`. The other
        workers get None, or `wait` for a later period. See `coord_client.recipes.once` for the guarantee.

        Raises `WaitTimeout` if the scope has not begun after `timeout` seconds. A period is skipped if this worker was
        just claiming it.
        """
        return once_per(self, path, interval, wait=wait, timeout=timeout)

    def replicated(
        self,
        path: str,
        initial: Callable[[], S],
        *,
        commands: Codec[Any] | None = None,
        snapshots: Codec[S] | None = None,
        snapshot_bytes: int = 1024 * 1024,
        version: int = 0,
    ) -> AbstractAsyncContextManager[Replicated[S]]:
        """Open a replicated state machine: `async with client.replicated("/bank", Bank) as bank: …`.

        The log and the snapshots are stored below `path`. `initial` is a class with a method `apply(command)`, or a
        function that returns such an object. It creates the state before the first command.
        `coord_client.recipes.replicated` has the rules for `apply`. The scope begins when the state has all commands
        that were submitted before.

        `commands` and `snapshots` convert commands and states to bytes. By default, the annotations of `apply` and of
        the state's fields describe them. `snapshots` must give equal states the same bytes, in all running releases.

        `snapshot_bytes`: growth of the log after which a snapshot is due. Each entry counts as at least 1 KiB.

        `version`: raise it only to change the effect of commands that are already in the log. A process that starts
        does not compare its state with the state that processes of a lower version have agreed on.

        Raises `TypeError` for an unsupported type, `ConnectionLost` if no server is reached, and `ReplicaStopped`. The
        end of the scope waits for a snapshot that this replica is saving. It raises the error that has stopped the
        replica, unless a method has raised that error already.
        """
        from coord_client.recipes.replicated._replica import replicated  # noqa: PLC0415  (saves 25 ms at the start)

        return replicated(
            self, path, initial, commands=commands, snapshots=snapshots, snapshot_bytes=snapshot_bytes, version=version
        )
