"""Typed operations on znodes, watches, transactions, leases and recipes.

    async with connect("zk1:2181,zk2:2181,zk3:2181/app", name="worker 7") as client:
        await client.create("/jobs/1", b"sleep 10", make_parents=True)
        data, stat = await client.get("/jobs/1")

Operations raise the errors listed in `coord_protocol.errors`. Any task may call them. The operations of one task are
applied in the order of its calls; between tasks there is no order.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, TypeVar, overload

import anyio

from coord_client.connection import ANSWER_OFFSET, Request
from coord_client.crdt import Additions, CrdtCounter, CrdtMaxRegister, CrdtRegister, CrdtSet
from coord_client.history import prove
from coord_client.idempotence import IdempotentCommits
from coord_client.leases import DEFAULT_TTL, Lease, LeaseKeeper, LeaseKey
from coord_client.operators import as_operator
from coord_client.pages import add_older_znodes, read_children, read_lease, read_leases
from coord_client.policies import DEFAULT_POLICY_TIMEOUT, clear_policy, get_policy, set_policy
from coord_client.reads import ReadConsistency, Reads
from coord_client.session import Session, SessionState
from coord_client.signals import Mailbox
from coord_client.transaction import Create, Op, OpResult, Transaction, creation, failure_of, result_of
from coord_client.watches import DEFAULT_STREAM_SIZE, Change, WatchStream
from coord_protocol.arguments import require_type
from coord_protocol.errors import LocalProtocolError, NoAuth, NodeExists, NoNode
from coord_protocol.extensions import (
    ChangeMembersRequest,
    EndLeaseRequest,
    JoiningMember,
    LeaseInfo,
    LeaseRevokeRequest,
    SnapshotRequest,
    SnapshotResponse,
    StatusResponse,
    TransferLeadershipRequest,
)
from coord_protocol.multi import decode_multi_response, encode_multi_request
from coord_protocol.paths import parent_of, validate_path
from coord_protocol.policies import Policy
from coord_protocol.records import ACL, Stat
from coord_protocol.requests import (
    ANY_VERSION,
    AddWatchMode,
    AddWatchRequest,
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

if TYPE_CHECKING:
    from anyio.abc import TaskGroup

    from coord_client.recipes.election import Election
    from coord_client.recipes.holding import Held
    from coord_client.recipes.lock import Lock
    from coord_client.recipes.queueing import Layout
    from coord_protocol.history import HistoryHead
    from coord_protocol.status import ServerStatus

T = TypeVar("T")

UNWATCH_TIMEOUT: Final = 1.0  # seconds to remove a watch from the server; after that, its events are ignored


class Znode(NamedTuple):
    """Data and `Stat` of a znode, as read together."""

    data: bytes
    stat: Stat


class Client:
    """Operations of one session. Created by `connect`; unusable after the end of its scope."""

    def __init__(
        self, session: Session, tasks: TaskGroup, chroot: str, name: str | None, default_acl: tuple[ACL, ...]
    ) -> None:
        self.session = session
        self.name = name
        self.default_acl = default_acl
        """ACL of each znode that this client or one of its recipes creates without an explicit ACL."""
        self.may_use_operator_socket = True
        """Whether a refused request of an operator is repeated on the server's operator socket."""
        self.receipts = IdempotentCommits(self)
        self._tasks = tasks
        self._chroot = chroot
        self._lease_keeper = LeaseKeeper(self)
        self._additions = Additions(session)

    # State of the session.

    @property
    def state(self) -> SessionState:
        """CONNECTED, SUSPENDED or LOST; see `coord_client.session`."""
        return self.session.state

    def states(self) -> AbstractContextManager[Mailbox[SessionState]]:
        """Iterate over the states from the current one on: `with client.states() as s: async for state in s: …`."""
        return self.session.observe()

    @property
    def session_id(self) -> int:
        """Id of the session; 0 while there is none."""
        return self.session.session_id

    @property
    def session_deadline(self) -> float:
        """Time until which the session is known to be alive, on the clock of `anyio.current_time()`."""
        return self.session.deadline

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
        """Create a znode and return its path, with the sequence number if `sequence`. Raises `NodeExists`, `NoNode`.

        Without `acl` the znode gets the client's `default_acl`. `make_parents` first creates missing parents, as
        persistent znodes with the same ACL. The znode is deleted at the end of the session (`ephemeral`) or of the
        `lease` (raises `NoLease` if that has ended), some time after its last child (`container`), or after `ttl`
        seconds without children and writes; else never.
        """
        if sum((ephemeral, lease is not None, container, ttl is not None)) > 1 or (container and sequence):
            raise LocalProtocolError(
                f"{path}: it can be one of ephemeral, lease, container and ttl; a container cannot be sequential"
            )
        entries = self._acl(acl)
        full = self._full(path, sequence)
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
                    raise
                await self._ensure_path(parent_of(path), entries)
        response = Create2Response.decode(answer.frame, ANSWER_OFFSET)
        created = self._shown(response.path)
        return (created, response.stat) if include_stat else created

    async def ensure_path(self, path: str, *, acl: Sequence[ACL] | None = None) -> None:
        """Create `path` and its missing parents. If a recipe has created it as a parent, it remains temporary."""
        await self._ensure_path(path, self._acl(acl))

    async def _ensure_path(self, path: str, acl: tuple[ACL, ...]) -> None:
        """Create `path`, which is relative to the client's chroot, and its missing parents."""
        try:
            await self.create(path, acl=acl)
        except NodeExists:
            return
        except NoAuth:
            await self._require_existing(self._full(path))
        except NoNode:
            if path == "/":
                # "/" is the chroot here. Its parents have no path relative to it.
                await self._make_chroot(acl)
                return
            await self._ensure_path(parent_of(path), acl)
            await self._ensure_path(path, acl)

    async def _make_chroot(self, acl: tuple[ACL, ...]) -> None:
        parts = self._chroot.split("/")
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
            path = self.session.watches.shown(full)
            raise NoAuth(path, "it does not exist, and its parent's ACL does not let this client create it") from None

    def _acl(self, acl: Sequence[ACL] | None) -> tuple[ACL, ...]:
        """Return the ACL of a new znode: `acl`, or `default_acl` if that is None."""
        return self.default_acl if acl is None else tuple(acl)

    async def delete(self, path: str, version: int = ANY_VERSION) -> None:
        """Delete a znode. Raises `NoNode`, `NotEmpty`, `BadVersion`."""
        full = self._full(path)
        await self.session.call(Request(OpCode.DELETE, DeleteRequest(full, version).encode(), full))

    async def set(self, path: str, data: bytes, version: int = ANY_VERSION) -> Stat:
        """Write the data of a znode. Raises `NoNode`, `BadVersion`."""
        full = self._full(path)
        answer = await self.session.call(Request(OpCode.SET_DATA, SetDataRequest(full, data, version).encode(), full))
        return SetDataResponse.decode(answer.frame, ANSWER_OFFSET).stat

    async def put(
        self, path: str, data: bytes, *, acl: Sequence[ACL] | None = None, make_parents: bool = False
    ) -> Stat:
        """Write the data of a znode, or `create` it if it does not exist. Raises `NoNode` for a missing parent."""
        while True:
            with suppress(NoNode):
                return await self.set(path, data)
            with suppress(NodeExists):
                return (await self.create(path, data, acl=acl, make_parents=make_parents, include_stat=True))[1]

    async def set_acl(self, path: str, acl: Sequence[ACL], version: int = ANY_VERSION) -> Stat:
        """Replace the ACL; `version` is compared with `Stat.aversion`. Raises `NoNode`, `BadVersion`, `InvalidAcl`."""
        full = self._full(path)
        answer = await self.session.call(
            Request(OpCode.SET_ACL, SetACLRequest(full, tuple(acl), version).encode(), full)
        )
        return SetACLResponse.decode(answer.frame, ANSWER_OFFSET).stat

    def transaction(self, *first: Op) -> Transaction:
        """Start a transaction: all of its operations are applied, or none. See `coord_client.transaction`."""
        return Transaction(self.multi, *first)

    async def multi(self, operations: list[Op]) -> list[OpResult]:
        """Apply all operations or none, and return one result for each.

        Raises the error of the operation that was refused, with its `op_index`.
        """
        requests = []
        for operation in operations:
            is_sequence = getattr(operation, "sequence", False)
            path = self._full(operation.path, is_sequence)
            if isinstance(operation, Create):
                requests.append(operation.request(path, self._acl(operation.acl)))
            else:
                requests.append(operation.request(path))
        answer = await self.session.call(Request(OpCode.MULTI, encode_multi_request(requests)))
        results = decode_multi_response(answer.frame, ANSWER_OFFSET)
        failure = failure_of(operations, results)
        if failure is not None:
            raise failure
        return [result_of(record, self._shown) for _, record in results]

    # Reads.

    async def get(self, path: str) -> Znode:
        """Data and `Stat`. Raises `NoNode`."""
        return await self._get(path, None)

    async def get_and_watch(self, path: str) -> tuple[Znode, Change]:
        """Like `get`, and watch for the next write or the deletion. Without a znode (`NoNode`), no watch is set."""
        return await self._watching(lambda change: self._get(path, change))

    async def _get(self, path: str, change: Change | None) -> Znode:
        full = self._full(path)
        body = GetDataRequest(full, change is not None).encode()
        answer = await self.session.call(Request(OpCode.GET_DATA, body, full, is_repeatable=True, watch=change))
        response = GetDataResponse.decode(answer.frame, ANSWER_OFFSET)
        return Znode(response.data or b"", response.stat)

    async def exists(self, path: str) -> Stat | None:
        """Return the `Stat` of a znode, or None if it does not exist."""
        return await self._exists(self._full(path), None)

    async def exists_and_watch(self, path: str) -> tuple[Stat | None, Change]:
        """Like `exists`, and watch for the next write, the deletion or the creation."""
        full = self._full(path)
        return await self._watching(lambda change: self._exists(full, change))

    async def _exists(self, full: str, change: Change | None) -> Stat | None:
        body = ExistsRequest(full, change is not None).encode()
        try:
            answer = await self.session.call(Request(OpCode.EXISTS, body, full, is_repeatable=True, watch=change))
        except NoNode:
            return None
        return ExistsResponse.decode(answer.frame, ANSWER_OFFSET).stat

    async def get_children(self, path: str) -> list[str]:
        """Return the names of the children, in no defined order. Raises `NoNode`."""
        return (await self._get_children(path, None)).children

    async def list_children(self, path: str) -> list[str]:
        """Like `get_children`, but in pages, for a list of any length. The names may come from several states.

        A ZooKeeper has no pages, and sends the whole list.
        """
        full = self._full(path)
        await self.session.wait_connected()
        return await read_children(self.session, full) if self.session.extensions else await self.get_children(path)

    async def count_descendants(self, path: str) -> int:
        """Return the number of znodes below `path`, at any depth, without listing them. Raises `NoNode`."""
        full = self._full(path)
        body = GetAllChildrenNumberRequest(full).encode()
        answer = await self.session.call(Request(OpCode.GET_ALL_CHILDREN_NUMBER, body, full, is_repeatable=True))
        return GetAllChildrenNumberResponse.decode(answer.frame, ANSWER_OFFSET).total_number

    async def get_children_and_stat(self, path: str) -> tuple[list[str], Stat]:
        """Return the names of the children, and the `Stat` of `path`."""
        response = await self._get_children(path, None)
        return response.children, response.stat

    async def get_children_and_watch(self, path: str) -> tuple[list[str], Change]:
        """Like `get_children`, and watch for the next child created or deleted, or the deletion of `path`."""
        response, change = await self._watching(lambda change: self._get_children(path, change))
        return response.children, change

    async def _get_children(self, path: str, change: Change | None) -> GetChildren2Response:
        full = self._full(path)
        body = GetChildrenRequest(full, change is not None).encode()
        answer = await self.session.call(Request(OpCode.GET_CHILDREN2, body, full, is_repeatable=True, watch=change))
        return GetChildren2Response.decode(answer.frame, ANSWER_OFFSET)

    async def _watching(self, read: Callable[[Change], Awaitable[T]]) -> tuple[T, Change]:
        change = Change()
        try:
            return await read(change), change
        except BaseException:
            change.cancel()
            raise

    async def get_acl(self, path: str) -> tuple[tuple[ACL, ...], Stat]:
        """Return ACL and `Stat` of a znode. Raises `NoNode`, `NoAuth`."""
        full = self._full(path)
        answer = await self.session.call(
            Request(OpCode.GET_ACL, GetACLRequest(full).encode(), full, is_repeatable=True)
        )
        response = GetACLResponse.decode(answer.frame, ANSWER_OFFSET)
        return response.acl, response.stat

    def reads(self, consistency: ReadConsistency = "session", *, max_age: float | None = None) -> Reads:
        """Return reads of a consistency: `await client.reads("linearizable").get(path)`; see `coord_client.reads`.

        `max_age`: highest accepted age of the server's state, in seconds. Requires a coord server.
        """
        return Reads(self.session, self._full, consistency, max_age)

    async def sync(self, path: str = "/", *, at_least: int | None = None) -> None:
        """Wait until the server has applied all writes committed before this call, so that later reads see them.

        With `at_least`, the `token()` of another client, wait only if this one has not seen the same state yet.
        """
        require_type("at_least", at_least, int, optional=True)
        if at_least is None or self.token() < at_least:
            full = self._full(path)
            await self.session.call(Request(OpCode.SYNC, SyncRequest(full).encode(), full, is_repeatable=True))
        if at_least is not None and self.token() < at_least:
            raise LocalProtocolError(f"token {at_least} is not of this cluster, which is at {self.token()}")

    def token(self) -> int:
        """Return the zxid of the newest state that this client has seen. Other clients can `sync` with it."""
        return self.session.last_zxid

    # Identity.

    async def add_auth(self, scheme: str, auth: str | bytes) -> None:
        """Add an identity, such as ("digest", "user:password"), now and after each reconnect.

        Raises `AuthFailed`; the server then closes the connection, and the client reconnects without the identity.
        """
        data = auth.encode() if isinstance(auth, str) else auth
        await self.session.call(Request(OpCode.AUTH, AuthPacket(0, scheme, data).encode(), is_repeatable=True))
        self.session.credentials.append((scheme, data))

    async def who_am_i(self) -> list[tuple[str, str]]:
        """Return the identities of the connection as (scheme, user)."""
        answer = await self.session.call(Request(OpCode.WHO_AM_I, b"", is_repeatable=True))
        return [
            (each.auth_scheme, each.user) for each in WhoAmIResponse.decode(answer.frame, ANSWER_OFFSET).client_info
        ]

    # Watches.

    @asynccontextmanager
    async def watch(
        self, path: str, *, recursive: bool = False, size: int = DEFAULT_STREAM_SIZE
    ) -> AsyncIterator[WatchStream]:
        """`async with client.watch(path) as events: async for event in events: …`: watch `path` until the scope ends.

        Reports events of `path` and of its list of children; if `recursive`, of the whole subtree, without lists of
        children. `path` need not exist. After a reconnect, an event with `is_gap` says that events may be missing. The
        iteration raises `WatchOverflow` if the reader is more than `size` events behind, and `SessionExpired`.
        """
        full = self._full(path)
        mode = AddWatchMode.PERSISTENT_RECURSIVE if recursive else AddWatchMode.PERSISTENT
        require_type("size", size, int)
        stream = WatchStream(path, mode, size)
        watches = self.session.watches
        watches.add_stream(full, stream)  # before the request, so that no event is missed; set again after reconnects
        try:
            await self.session.call(
                Request(OpCode.ADD_WATCH, AddWatchRequest(full, mode).encode(), full, is_repeatable=True)
            )
            yield stream
        finally:
            stream.close()
            if watches.remove_stream(full, stream):
                with anyio.move_on_after(UNWATCH_TIMEOUT, shield=True):
                    await self.session.unwatch(full, mode)

    # Extensions. They raise `ExtensionUnavailable` if the server is a ZooKeeper.

    async def status(self) -> ServerStatus:
        """Return the server's status: its own state and that of its cluster."""
        from coord_protocol.status import decode_status  # noqa: PLC0415  (few programs need it)

        answer = await self.session.call_extension(Request(OpCode.STATUS, b"", is_repeatable=True))
        return decode_status(StatusResponse.decode(answer.frame, ANSWER_OFFSET).json)

    async def head(self) -> HistoryHead:
        """Return the head of the cluster's history: a hash of everything committed before this call.

        Store it outside of the cluster, and verify later with `prove` that this history was not changed.
        """
        return await prove(self, None, 0)

    async def prove(self, head: HistoryHead | None = None, *, zxid: int = 0) -> HistoryHead:
        """Verify that the cluster's history still begins with everything before `head`, and return the current head.

        `zxid`: a write (`Stat.mzxid`) that the history must contain. Raises `HistoryChanged` if the proof fails, and
        `ProofUnavailable` if the log after `head` or that write is deleted. Servers keep the newest 64 MiB or more, so
        store the returned head for the next call.
        """
        return await prove(self, head, zxid)

    def lease(
        self, ttl: float = DEFAULT_TTL, *, name: str | None = None, meta: bytes = b""
    ) -> AbstractAsyncContextManager[Lease]:
        """Grant a lease: `async with client.lease(ttl=10, name="nightly") as lease: …`; see `coord_client.leases`.

        `ttl`: seconds, at least one. `name` (by default the client's) and `meta` are shown in the list of leases.
        """
        return self._lease_keeper.grant(ttl, self.name or "" if name is None else name, meta)

    def resume_lease(self, key: LeaseKey) -> AbstractAsyncContextManager[Lease]:
        """Take over a lease: `async with client.resume_lease(LeaseKey.parse(text)) as lease: …`.

        It was detached, or its holder has died. Raises `NoLease` if it has ended.
        """
        return self._lease_keeper.resume(key)

    async def leases(self, kind: Literal["", "lease", "session"] = "", *, with_znodes: bool = True) -> list[LeaseInfo]:
        """List all leases and sessions, or one kind, with name, znodes and remaining time, read in pages.

        `znodes` are paths on the server, without regard to the chroot, as some may be outside of it. ACLs may hide
        paths and names: see `LeaseInfo`. Without `with_znodes`, the znodes are only counted.
        """
        found: list[LeaseInfo] = []
        await read_leases(self.session, kind, found, with_znodes=with_znodes)
        for info in found:
            await add_older_znodes(self.session, info)
        return found

    async def lease_info(self, lease_id: int, *, with_znodes: bool = True) -> LeaseInfo:
        """Return one lease or session, as `leases` does. Raises `NoLease`."""
        info = await read_lease(self.session, lease_id, with_znodes=with_znodes)
        await add_older_znodes(self.session, info)
        return info

    async def revoke_lease(self, key: LeaseKey) -> None:
        """End a lease now and delete its znodes.

        Raises `NoLease` if it has ended already, possibly by an earlier try of this call whose answer was lost.
        """
        body = LeaseRevokeRequest(key.id, key.secret).encode()
        await self.session.call_extension(Request(OpCode.LEASE_REVOKE, body, is_repeatable=True))

    async def end_lease(self, lease_id: int) -> None:
        """End any lease or session and delete its znodes. Requires operator rights. Raises `NoLease`.

        Operators are clients with the credentials of `super`, and processes on the server's machine that run as the
        server's user or as root. Others get `NotOperator`. The client of a session gets `SessionExpired` at once. The
        holder of a lease learns of the end with its next keep-alive; until then it and a new owner may both rely on the
        same znode.
        """
        body = EndLeaseRequest(lease_id).encode()
        await self._call_as_operator(Request(OpCode.END_LEASE, body, is_repeatable=True))

    async def snapshot(self) -> SnapshotResponse:
        """Tell the server to write a snapshot to its disk, and wait for it. Requires operator rights, see `end_lease`.

        Without the credentials of `super`, a server on this machine writes it: the connected one, if possible. The
        snapshot has everything applied before the request. Servers also write snapshots by themselves as their logs
        grow.
        """
        request = Request(OpCode.SNAPSHOT, SnapshotRequest().encode(), is_repeatable=True)
        answer = await self._call_as_operator(request)
        return SnapshotResponse.decode(answer.frame, ANSWER_OFFSET)

    async def change_members(
        self,
        joining: Sequence[JoiningMember] = (),
        leaving: Sequence[int] = (),
        *,
        version: int = -1,
        force: bool = False,
    ) -> None:
        """Begin a change of the cluster's members; `status().change` reports its progress. Requires operator rights.

        A joining member becomes a voter when it has caught up, unless it is to be a learner; at that moment members in
        `leaving` lose their votes. A present member in `joining` gets the new address or role. `version`: index of the
        configuration to change, or -1 for any. Raises `BadVersion`, `ChangeRefused`, `NotOperator`.

        With CRDT subtrees, the change is given up if a leaving member is down. `force` removes it, and loses the
        writes that only it has.
        """
        body = ChangeMembersRequest(list(joining), list(leaving), version, not force).encode()
        await self._call_as_operator(Request(OpCode.CHANGE_MEMBERS, body, is_repeatable=False))

    async def transfer_leadership(self, to: int = 0) -> None:
        """Tell the leader to transfer leadership to member `to`, or with 0 to any voter. Requires operator rights.

        The client must be connected to the leader. Returns when the transfer has begun; `status()` names the leader.
        Raises `NotLeader`, `ChangeRefused` if a transfer is impossible, and `NotOperator`.
        """
        body = TransferLeadershipRequest(to).encode()
        await self._call_as_operator(Request(OpCode.TRANSFER_LEADERSHIP, body, is_repeatable=True))

    async def _call_as_operator(self, request: Request) -> Request:
        return await as_operator(self, lambda client: client.session.call_extension(request))

    # Policies (`coord_protocol.policies`). They raise `ExtensionUnavailable` if the server is a ZooKeeper.

    async def set_policy(
        self,
        path: str,
        policy: Policy | str,
        *,
        acl: Sequence[ACL] | None = None,
        timeout: float = DEFAULT_POLICY_TIMEOUT,
    ) -> None:
        """Set the policy of a subtree for all clients: `await client.set_policy("/totals", "kind=crdt type=counter")`.

        Requires ADMIN permission on `path`. For `kind=crdt` and `kind=chain`, a missing `path` is created with `acl`,
        as in `ensure_path`. A new CRDT subtree must be empty, or `NotEmpty` is raised. A policy that
        conflicts with a policy above or below `path` raises `BadArguments`.

        The call waits for all members in a new cluster, and when it replaces a CRDT policy (see `clear_policy`). After
        `timeout` seconds it raises `ExtensionError`, and the subtree keeps its old policy.
        """
        await set_policy(self, self._full(path), policy, acl, timeout)

    async def get_policy(self, path: str, *, inherited: bool = False) -> Policy | None:
        """Return the policy that was set for `path`, or None. `str(policy)` is its text.

        With `inherited`, return the policy that applies to `path`, which may be the policy of an ancestor.
        """
        return await get_policy(self.session, self._full(path), inherited=inherited)

    async def clear_policy(self, path: str, *, timeout: float = DEFAULT_POLICY_TIMEOUT) -> bool:
        """Remove the policy that was set for `path`, and return whether there was one. The znodes remain.

        A CRDT subtree refuses writes while the call waits for the last deltas of all members. After `timeout` seconds
        the call raises `ExtensionError`, and the subtree keeps its policy and accepts writes again.
        """
        return await clear_policy(self, self._full(path), timeout)

    # Data types of CRDT subtrees (`coord_client.crdt`).

    def counter(self, path: str) -> CrdtCounter:
        """Return a CRDT counter, in a subtree with `kind=crdt type=counter`: `await client.counter(path).add(5)`.

        The ordinary counter, which needs no policy and gives unique values, is `coord_client.recipes.Counter`.
        """
        return CrdtCounter(self._additions, self.session, self._full(path))

    def max_register(self, path: str) -> CrdtMaxRegister:
        """Return a max-register, in a subtree with `kind=crdt type=max`: `await client.max_register(path).write(7)`."""
        return CrdtMaxRegister(self.session, self._full(path))

    def register(self, path: str) -> CrdtRegister:
        """Return a register, in a subtree with `kind=crdt type=register`: `await client.register(path).write("on")`."""
        return CrdtRegister(self.session, self._full(path))

    def grow_only_set(self, path: str) -> CrdtSet:
        """Return a set, in a subtree with `kind=crdt type=set`: `await client.grow_only_set(path).add("name")`."""
        return CrdtSet(self.session, self._full(path))

    # Recipes.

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
        """Return a lock: `async with client.lock(path) as held: …`; see `coord_client.recipes.lock`."""
        from coord_client.recipes.lock import Lock  # noqa: PLC0415  (recipes import the client)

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
        """Return an election: `async with client.election(path) as …`; see `coord_client.recipes.election`."""
        from coord_client.recipes.election import Election  # noqa: PLC0415  (recipes import the client)

        return Election(self, path, name=name, timeout=timeout, margin=margin, layout=layout)

    def once_per(self, path: str, interval: float, *, wait: bool = False) -> AbstractAsyncContextManager[Held | None]:
        """Run a job on one worker per `interval` seconds: `async with client.once_per(path, 60) as run: if run: …`.

        The other workers get None, or `wait` for a later period. See `coord_client.recipes.once` for the guarantee.
        """
        from coord_client.recipes.once import once_per  # noqa: PLC0415  (recipes import the client)

        return once_per(self, path, interval, wait=wait)

    def start_soon(self, function: Callable[..., Coroutine[Any, Any, None]], *args: object) -> None:
        """Run a function in the background until the client is closed; do nothing if it is closed already.

        The function must handle its own errors.
        """
        if not self.session.is_closed:
            self._tasks.start_soon(function, *args)

    # Paths.

    def _full(self, path: str, is_sequence: bool = False) -> str:
        """Return the path on the server, with the chroot. Raises `BadArguments` if `path` is invalid."""
        # The name of a sequential znode may be empty, as the server appends the number.
        validate_path(f"{path}0" if is_sequence and isinstance(path, str) else path)
        if not self._chroot:
            return path
        return self._chroot if path == "/" and not is_sequence else self._chroot + path

    def _shown(self, path: str) -> str:
        return self.session.watches.shown(path)
