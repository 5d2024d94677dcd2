"""The operations on znodes, which are all that recipes and policies need from a client.

`Client` adds the features that are built from these operations. Applications always get a `Client`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractContextManager, closing, suppress
from typing import Literal, TypeVar, overload

from coord_client._operations.changes import ChangeStream, TransactionReader
from coord_client._operations.deletion import delete_subtree
from coord_client._operations.lease_key import LeaseKey
from coord_client._operations.pages import ChildPages
from coord_client._operations.transaction import (
    NO_SEQUENCE_NUMBER,
    Op,
    OpResult,
    commit,
    creation,
    has_ephemeral,
    missing_parent,
    not_creatable,
)
from coord_client._runtime.misuse import scope_function
from coord_client._runtime.streams import Stream
from coord_client._session.lineage import FIRST_POSITION
from coord_client._session.request import ANSWER_OFFSET, Request
from coord_client._session.session import Session
from coord_client._session.session_state import SessionState
from coord_client._session.watches import Watch
from coord_client._znode import Znode
from coord_client.reads import ReadConsistency, Reads
from coord_protocol.arguments import require_type, wrong_type
from coord_protocol.errors import (
    BadArguments,
    ClusterReset,
    NoAuth,
    NodeExists,
    NoNode,
    RequestTooLarge,
)
from coord_protocol.paths import parent_of
from coord_protocol.records import ACL, Stat
from coord_protocol.requests import (
    ANY_VERSION,
    SASL_SCHEMES,
    AuthPacket,
    Create2Response,
    CreateRequest,
    DeleteRequest,
    ExistsRequest,
    ExistsResponse,
    GetACLRequest,
    GetACLResponse,
    GetAllChildrenNumberRequest,
    GetAllChildrenNumberResponse,
    GetChildren2Response,
    GetChildrenRequest,
    GetDataRequest,
    GetDataResponse,
    OpCode,
    SetACLRequest,
    SetACLResponse,
    SetDataRequest,
    SetDataResponse,
    SyncRequest,
    WhoAmIResponse,
)

T = TypeVar("T")


class BaseClient:
    """The state of a session, and its reads, writes, transactions and watches."""

    def __init__(self, session: Session, default_acl: tuple[ACL, ...]) -> None:
        self.session = session
        """Internal: the connection and the state that the recipes share. It may change in any release."""
        self.name: str = session.options.name
        """Name of this client's session, and of the holder of its locks; by default `host:pid`."""
        self.default_acl = default_acl
        """ACL of each znode that this client or one of its recipes creates without an explicit ACL."""

    # State of the session.

    @property
    def state(self) -> SessionState:
        """CONNECTED, SUSPENDED or LOST; see `coord_client._session.session`."""
        return self.session.states.current

    def states(self) -> AbstractContextManager[Stream[SessionState]]:
        """Iterate over the current and later states: `with client.states() as s: async for state in s: …`."""
        return self.session.states.observe()

    @property
    def session_id(self) -> int:
        """Id of the session; 0 between the expiry of a session and the start of the next session."""
        return self.session.session_id

    @property
    def is_read_only(self) -> bool:
        """Whether the server of the latest connection had no quorum; see `read_only` of `connect`."""
        return self.session.is_read_only

    # Writes.

    @overload
    async def create(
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
    async def create(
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

    async def create(
        self,
        path: str,
        data: bytes = b"",
        *,
        ephemeral: bool = False,
        sequence: bool = False,
        acl: Sequence[ACL] | None = None,
        make_parents: bool = False,
        lease: LeaseKey | None = None,
        container: bool = False,
        ttl: float | None = None,
        include_stat: bool = False,
    ) -> str | tuple[str, Stat]:
        """Create the znode `path` with `data`, and return its path. Raises `NodeExists`, `NoNode`.

        `sequence` appends a unique, increasing number of ten digits to the name. `include_stat` returns a tuple of the
        path and the znode's `Stat`.

        Without `acl`, the znode gets the client's `default_acl`. `make_parents` first creates missing parents, as
        persistent znodes with the same ACL.

        By default the znode stays until a client deletes it. With one of these options, the servers delete it:

        - `ephemeral`: at the end of the session.
        - `lease`: at the end of that lease. Raises `NoLease` if the lease has ended already.
        - `container`: some time after its last child was deleted.
        - `ttl`: after that many seconds without children and without writes.
        """
        if sum((ephemeral, lease is not None, container, ttl is not None)) > 1 or (container and sequence):
            raise ValueError(
                f"{path}: pass at most one of ephemeral, lease, container and ttl; a container cannot be sequential"
            )
        entries = self._acl(acl)
        full = self.session.chroot.to_server(path, sequence)
        opcode, record = creation(
            full, data, entries, ephemeral=ephemeral, sequence=sequence, lease=lease, container=container, ttl=ttl
        )
        call = self.session.call if lease is None else self.session.call_extension
        while True:
            try:
                answer = await call(Request(opcode, record.encode(), full))
                break
            except NoNode:
                if not make_parents:
                    raise missing_parent(path, self.session.chroot, "pass make_parents=True") from None
                await self.ensure_path(parent_of(path), acl=entries)
            except BadArguments as error:
                if sequence and not isinstance(error, RequestTooLarge):
                    raise BadArguments(path, NO_SEQUENCE_NUMBER) from error
                raise
        self.session.lifetime.has_ephemerals |= ephemeral
        response = Create2Response.decode(answer.frame, ANSWER_OFFSET)
        created = self.session.chroot.to_client(response.path)
        return (created, response.stat) if include_stat else created

    async def ensure_path(self, path: str, *, acl: Sequence[ACL] | None = None) -> None:
        """Create `path` and its missing parents, with `acl` or the client's `default_acl`. Existing znodes are kept.

        A znode that a recipe has created as a parent stays temporary: the servers delete it after its last child.
        """
        acl = self._acl(acl)
        try:
            await self.create(path, acl=acl)
        except NodeExists:
            return
        except NoAuth:
            await self._require_existing(self.session.chroot.to_server(path))
        except NoNode:
            if path == "/":
                # The chroot itself is missing. Its ancestors have no path in this client's view.
                await self._make_chroot(acl)
                return
            await self.ensure_path(parent_of(path), acl=acl)
            await self.ensure_path(path, acl=acl)

    async def _make_chroot(self, acl: tuple[ACL, ...]) -> None:
        parts = self.session.chroot.path.split("/")
        for length in range(2, len(parts) + 1):
            path = "/".join(parts[:length])
            try:
                await self.session.call(Request(OpCode.CREATE, CreateRequest(path, b"", acl, 0).encode(), path))
            except NodeExists:
                continue
            except NoAuth:
                await self._require_existing(path)

    async def _require_existing(self, full: str) -> None:
        """Raise `NoAuth` unless `full` exists: servers check the parent's ACL before they look for the znode."""
        body = ExistsRequest(full, watch=False).encode()
        try:
            await self.session.call(Request(OpCode.EXISTS, body, full, is_repeatable=True))
        except NoNode:
            raise not_creatable(self.session.chroot.to_client(full), self.session.chroot) from None

    def _acl(self, acl: Sequence[ACL] | None) -> tuple[ACL, ...]:
        """Return the ACL of a new znode: `acl`, or `default_acl` if that is None."""
        return self.default_acl if acl is None else tuple(acl)

    async def delete(self, path: str, version: int = ANY_VERSION, *, recursive: bool = False) -> None:
        """Delete the znode `path`. Raises `NoNode`, `NotEmpty`, `BadVersion`.

        `version`: the `Stat.version` that the znode must have; -1 accepts any version.

        `recursive` first deletes the znode's descendants, from the leaves up, in transactions of up to 500 znodes. Each
        transaction checks `version`. So the deletion is not atomic: after an error that is not `definite`, a part of
        the subtree may be deleted. With `recursive`, `NotEmpty` means that other clients keep creating znodes there.
        As in kazoo, a recursive deletion of a missing znode does nothing.
        """
        if recursive:
            with suppress(NoNode):
                await delete_subtree(self, path, version, [])
            return
        full = self.session.chroot.to_server(path)
        await self.session.call(Request(OpCode.DELETE, DeleteRequest(full, version).encode(), full))

    async def set(self, path: str, data: bytes, version: int = ANY_VERSION) -> Stat:
        """Write `data` to the znode `path`, and return its new `Stat`. Raises `NoNode`, `BadVersion`.

        `version`: the `Stat.version` that the znode must have; -1 accepts any version.
        """
        full = self.session.chroot.to_server(path)
        answer = await self.session.call(Request(OpCode.SET_DATA, SetDataRequest(full, data, version).encode(), full))
        return SetDataResponse.decode(answer.frame, ANSWER_OFFSET).stat

    async def put(
        self, path: str, data: bytes, *, acl: Sequence[ACL] | None = None, make_parents: bool = False
    ) -> Stat:
        """Write `data` to the znode `path`, or create the znode if it does not exist. Return its new `Stat`.

        `acl` and `make_parents` apply to a creation, as in `create`. Raises `NoNode` for a missing parent.
        """
        while True:
            with suppress(NoNode):
                return await self.set(path, data)
            with suppress(NodeExists):
                return (await self.create(path, data, acl=acl, make_parents=make_parents, include_stat=True))[1]

    async def set_acl(self, path: str, acl: Sequence[ACL], version: int = ANY_VERSION) -> Stat:
        """Replace the ACL of the znode `path` by `acl`. Raises `NoNode`, `BadVersion`.

        `version`: the `Stat.aversion` that the znode must have; -1 accepts any version.
        """
        full = self.session.chroot.to_server(path)
        answer = await self.session.call(
            Request(OpCode.SET_ACL, SetACLRequest(full, tuple(acl), version).encode(), full)
        )
        return SetACLResponse.decode(answer.frame, ANSWER_OFFSET).stat

    async def transaction(self, *operations: Op) -> list[OpResult]:
        """Apply all `operations` or none, and return one result for each.

        `await client.transaction(held.fence(), Set("/jobs/7", b"done"), Delete("/todo/7"))`

        The result is the znode's path for a `Create`, its `Stat` for a `Set`, and None for a `Delete` or a `Check`.

        Raises the error of the operation that was refused. The error's `op_index` is the index of that operation.
        """
        results, _ = await commit(self.session, self.default_acl, operations)
        self.session.lifetime.has_ephemerals |= has_ephemeral(operations)
        return results

    # Reads.

    async def get(self, path: str) -> Znode:
        """Return the data and the `Stat` of the znode `path`. Raises `NoNode`."""
        return await self._get(path, None)

    async def get_and_watch(self, path: str) -> tuple[Znode, Watch]:
        """Like `get`, and watch `path` for the next write or the deletion. No watch is set if `NoNode` is raised."""
        return await self._watching(lambda watch: self._get(path, watch))

    async def _get(self, path: str, watch: Watch | None) -> Znode:
        full = self.session.chroot.to_server(path)
        body = GetDataRequest(full, watch is not None).encode()
        answer = await self.session.call(Request(OpCode.GET_DATA, body, full, is_repeatable=True, watch=watch))
        response = GetDataResponse.decode(answer.frame, ANSWER_OFFSET)
        return Znode(response.data or b"", response.stat)

    async def exists(self, path: str) -> Stat | None:
        """Return the `Stat` of the znode `path`, or None if it does not exist."""
        return await self._exists(self.session.chroot.to_server(path), None)

    async def exists_and_watch(self, path: str) -> tuple[Stat | None, Watch]:
        """Like `exists`, and watch `path` for the next write, the deletion or the creation."""
        full = self.session.chroot.to_server(path)
        return await self._watching(lambda watch: self._exists(full, watch))

    async def _exists(self, full: str, watch: Watch | None) -> Stat | None:
        body = ExistsRequest(full, watch is not None).encode()
        try:
            answer = await self.session.call(Request(OpCode.EXISTS, body, full, is_repeatable=True, watch=watch))
        except NoNode:
            return None
        return ExistsResponse.decode(answer.frame, ANSWER_OFFSET).stat

    async def count_descendants(self, path: str) -> int:
        """Return the number of znodes below `path`, at any depth, without listing them. Raises `NoNode`."""
        full = self.session.chroot.to_server(path)
        body = GetAllChildrenNumberRequest(full).encode()
        answer = await self.session.call(Request(OpCode.GET_ALL_CHILDREN_NUMBER, body, full, is_repeatable=True))
        return GetAllChildrenNumberResponse.decode(answer.frame, ANSWER_OFFSET).total_number

    async def get_children(self, path: str, *, in_pages: bool = False) -> list[str]:
        """Return the names of the children of `path`, in no defined order. Raises `NoNode`.

        By default, one reply of at most 64 MiB has all names, from one state of the tree. With `in_pages`, the list
        can have any length, but its pages may show different states. A ZooKeeper sends the whole list in both cases.
        """
        if in_pages:
            return await ChildPages(self.session, self.session.chroot.to_server(path)).read_all()
        return (await self._get_children(path, None)).children

    async def get_children_and_watch(self, path: str) -> tuple[list[str], Watch]:
        """Like `get_children`, and watch for the next child created or deleted, or the deletion of `path`."""
        response, watch = await self._watching(lambda watch: self._get_children(path, watch))
        return response.children, watch

    async def _get_children(self, path: str, watch: Watch | None) -> GetChildren2Response:
        full = self.session.chroot.to_server(path)
        body = GetChildrenRequest(full, watch is not None).encode()
        answer = await self.session.call(Request(OpCode.GET_CHILDREN2, body, full, is_repeatable=True, watch=watch))
        return GetChildren2Response.decode(answer.frame, ANSWER_OFFSET)

    async def _watching(self, read: Callable[[Watch], Awaitable[T]]) -> tuple[T, Watch]:
        watch = Watch(self.session.require_answer)
        try:
            return await read(watch), watch
        except BaseException:
            watch.cancel()
            raise

    async def get_acl(self, path: str) -> tuple[tuple[ACL, ...], Stat]:
        """Return ACL and `Stat` of the znode `path`. Raises `NoNode`, `NoAuth`."""
        full = self.session.chroot.to_server(path)
        answer = await self.session.call(
            Request(OpCode.GET_ACL, GetACLRequest(full).encode(), full, is_repeatable=True)
        )
        response = GetACLResponse.decode(answer.frame, ANSWER_OFFSET)
        return response.acl, response.stat

    def reads(self, consistency: ReadConsistency = "session", *, max_age: float | None = None) -> Reads:
        """Choose a consistency for reads: `await client.reads("linearizable").get(path)`; see `coord_client.reads`.

        `consistency` is one of:

        - "session": the client sees its own writes, and never an older state than before. Other reads do the same.
        - "any": the state that the server has. With `connect(read_only=True)`, the server needs no quorum.
        - "linearizable": everything that was committed before the call.
        - "leader": only the leader answers. The client moves its connection to the leader.

        `max_age`: highest accepted age of the server's state, in seconds. Requires a coord server.
        """
        return Reads(self.session, consistency, max_age)

    async def sync(self, path: str = "/", *, at_least: int | None = None) -> None:
        """Wait until the server has applied all writes committed before this call, so that later reads see them.

        `at_least`: the `position()` of another client. The call then waits only if this client has not seen that state
        yet. Raises `ClusterReset` for a position of another cluster, or from before a restore.

        `path` is sent to the server, as in ZooKeeper. The call covers the writes to all paths.
        """
        require_type("at_least", at_least, int, optional=True)
        if at_least is not None and self._has_seen(at_least):
            return
        full = self.session.chroot.to_server(path)
        await self.session.call(Request(OpCode.SYNC, SyncRequest(full).encode(), full, is_repeatable=True))
        if at_least is None or self._has_seen(at_least):
            return
        if at_least >= FIRST_POSITION:
            raise ClusterReset(
                f"{path}: the position {at_least} is from another cluster, or from before a restore or a loss"
                " of data; discard it, and read the data again"
            )
        raise ValueError(
            f"zxid {at_least} does not belong to this cluster, whose last zxid is {self.session.last_zxid}; check the"
            " zxid and the servers"
        )

    def _has_seen(self, position: int) -> bool:
        return 0 <= self.session.lineage.zxid_of(position) <= self.session.last_zxid

    def position(self) -> int:
        """Return a 64-bit number for the newest state that this client has seen.

        Any client can pass it to `sync` as `at_least`, or to `watch` as `after`.
        """
        return self.session.lineage.position(self.session.lineage.zxid)

    # Identity.

    async def add_auth(self, scheme: str, auth: str | bytes) -> None:
        """Add an identity, now and after each reconnect: for example `scheme` "digest" with `auth` "user:password".

        Raises `AuthFailed`; the server then closes the connection, and the client reconnects without the identity.
        """
        if scheme in SASL_SCHEMES:
            raise ValueError(f"a SASL login precedes all requests: pass the {scheme} credentials to connect()")
        data = auth.encode() if isinstance(auth, str) else auth
        await self.session.call(Request(OpCode.AUTH, AuthPacket(0, scheme, data).encode(), is_repeatable=True))
        self.session.handshake.credentials.append((scheme, data))

    async def who_am_i(self) -> list[tuple[str, str]]:
        """Return the identities of the connection as (scheme, user)."""
        answer = await self.session.call(Request(OpCode.WHO_AM_I, b"", is_repeatable=True))
        return [
            (each.auth_scheme, each.user) for each in WhoAmIResponse.decode(answer.frame, ANSWER_OFFSET).client_info
        ]

    # Watches.

    @scope_function
    async def watch(
        self, path: str, *, recursive: bool = False, after: int | Literal["now"] = "now"
    ) -> AsyncIterator[ChangeStream]:
        """`async with client.watch(path) as changes: async for change_set in changes: …`: follow each change of `path`.

        The watch covers the znode, and the creation and deletion of its children. With `recursive`, it covers all
        znodes in the subtree. `path` need not exist.

        The watch delivers one `ChangeSet` for each transaction, with the data and the `Stat` of each change. It misses
        nothing, also across lost connections and expired sessions. `coord_client._operations.changes` has the details.

        The watch begins with the first change after `after`, which is a `ChangeStream.position` or a zxid. With "now",
        it begins after all writes that are acknowledged so far. Raises `HistoryCompacted` if the server lacks these
        changes, and `ClusterReset` for a position of another cluster, or from before a restore.

        In a CRDT subtree, the watch shows a write only when the log has merged it. A read may show that write earlier.

        Raises `ExtensionUnavailable` on ZooKeeper. `get_and_watch` and `Client.config` work there.
        """
        if after != "now":
            if not isinstance(after, int):
                raise wrong_type("after", after, 'a zxid (an int) or "now"')
            if after < 0:
                raise ValueError(f'{path}: after is {after}; pass a zxid, or "now"')
        self.session.require_own_loop()
        await self.session.require_extensions(f"{path}: this watch needs coord's servers")
        if after == "now":
            await self.sync(path)
            after = self.position()
        else:
            await self.sync(path, at_least=after)  # raises an error for a zxid that this cluster has not reached
        full, zxid = self.session.chroot.to_server(path), self.session.lineage.zxid_of(after)
        reader = TransactionReader(self.session, full, zxid, is_recursive=recursive)
        await reader.fetch()  # the entry raises the errors of the first page, such as `HistoryCompacted`
        with closing(ChangeStream(self.session, path, reader)) as stream:
            yield stream
