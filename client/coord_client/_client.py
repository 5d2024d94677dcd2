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

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, Literal, TypeVar

from coord_client._admin.history import prove
from coord_client._admin.operators import as_operator
from coord_client._history.pages import HistoryReader
from coord_client._history.queries import ClusterHistory
from coord_client._operations.base_client import BaseClient
from coord_client._operations.lease_key import LeaseKey
from coord_client._operations.leases import DEFAULT_TTL, Lease, LeaseKeeper, revoke
from coord_client._operations.pages import add_older_znodes, read_lease, read_leases
from coord_client._operations.policies import DEFAULT_POLICY_TIMEOUT, clear_policy, get_policy, set_policy
from coord_client._session.connection import ANSWER_OFFSET, Request
from coord_client._session.server_status import read_status
from coord_client._session.session import Session
from coord_client.crdt import Additions, CrdtCounter, CrdtMaxRegister, CrdtRegister, CrdtSet
from coord_client.recipes._common.queueing import Layout
from coord_client.recipes.election import Election
from coord_client.recipes.holding import Held
from coord_client.recipes.lock import Lock
from coord_client.recipes.once import once_per
from coord_protocol.extensions import (
    ChangeMembersRequest,
    EndLeaseRequest,
    JoiningMember,
    LeaseInfo,
    SnapshotRequest,
    SnapshotResponse,
    TransferLeadershipRequest,
)
from coord_protocol.policies import Policy
from coord_protocol.records import ACL
from coord_protocol.requests import (
    ANY_VERSION,
    OpCode,
)

if TYPE_CHECKING:
    from anyio.abc import TaskGroup

    from coord_client.recipes.codec import Codec
    from coord_client.recipes.replicated._replica import Replicated
    from coord_protocol.history import HistoryHead
    from coord_protocol.status import ServerStatus

S = TypeVar("S")


class Client(BaseClient):
    """All operations of one session. `connect` creates a client, which is unusable after the end of that scope."""

    def __init__(self, session: Session, tasks: TaskGroup, default_acl: tuple[ACL, ...]) -> None:
        super().__init__(session, tasks, default_acl)
        self._lease_keeper = LeaseKeeper(self)
        self._additions = Additions(session)
        self._history = ClusterHistory(HistoryReader(self))

    # Extensions. They raise `ExtensionUnavailable` if the server is a ZooKeeper.

    async def status(self) -> ServerStatus:
        """Return the server's status: its own state and its cluster's state.

        Raises `ExtensionUnavailable` on ZooKeeper.
        """
        return await read_status(self.session)

    @property
    def history(self) -> ClusterHistory:
        """Past changes, holders and values of znodes: `await client.history.holders("/locks/report")`."""
        return self._history

    async def head(self) -> HistoryHead:
        """Return the head of the cluster's history: a hash of everything committed before this call.

        Store the head outside of the cluster, and verify later with `prove` that this history was not changed.
        """
        return await prove(self, None, 0)

    async def prove(self, head: HistoryHead | None = None, *, zxid: int = 0) -> HistoryHead:
        """Verify that the cluster's history still begins with everything before `head`, and return the current head.

        `zxid`: a write (`Stat.mzxid`) that the history must contain. Raises `HistoryChanged` if the proof fails, and
        `ProofUnavailable` if the log after `head` or that write is deleted. Servers keep at least the newest 64 MiB of
        the log, so store the returned head for the next call.
        """
        return await prove(self, head, zxid)

    def lease(
        self, ttl: float = DEFAULT_TTL, *, name: str | None = None, meta: bytes = b""
    ) -> AbstractAsyncContextManager[Lease]:
        """Grant a lease: `async with client.lease(ttl=10, name="nightly") as lease: …`; see
        `coord_client._operations.leases`.

        `ttl`: time to live in seconds, at least 1. `name` (by default the client's name) and `meta` are shown in the
        list of leases.
        """
        return self._lease_keeper.grant(ttl, self.name if name is None else name, meta)

    def resume_lease(self, key: LeaseKey) -> AbstractAsyncContextManager[Lease]:
        """Take over a lease: `async with client.resume_lease(LeaseKey.parse(text)) as lease: …`.

        `key` is the `Lease.key` of a lease that was detached, or whose holder has died. Raises `NoLease` if the lease
        has ended.
        """
        return self._lease_keeper.resume(key)

    async def leases(self, kind: Literal["", "lease", "session"] = "", *, with_znodes: bool = True) -> list[LeaseInfo]:
        """List the leases and sessions, or only those of one `kind`, with their names, znodes and remaining times.

        The list is read in pages. `LeaseInfo.znodes` has paths on the server, which include the chroot, because some
        znodes may be outside of the chroot. ACLs may hide paths and names: see `LeaseInfo`. Without `with_znodes`, the
        znodes are only counted.
        """
        found: list[LeaseInfo] = []
        await read_leases(self.session, kind, found, with_znodes=with_znodes)
        for info in found:
            await add_older_znodes(self.session, info)
        return found

    async def lease_info(self, lease_id: int, *, with_znodes: bool = True) -> LeaseInfo:
        """Return the lease or session `lease_id`. `with_znodes` is the same as in `leases`. Raises `NoLease`."""
        info = await read_lease(self.session, lease_id, with_znodes=with_znodes)
        await add_older_znodes(self.session, info)
        return info

    async def revoke_lease(self, key: LeaseKey) -> None:
        """End the lease with this `key` now, and delete its znodes.

        Raises `NoLease` if the lease has ended already. The cause may be an earlier attempt of this call whose answer
        was lost.
        """
        await revoke(self.session, key)

    async def end_lease(self, lease_id: int) -> None:
        """End the lease or session `lease_id`, and delete its znodes. Requires operator rights. Raises `NoLease`.

        Operators are clients with the credentials of `super`, and processes on the server's machine that run as the
        server's user or as root. Other clients get `NotOperator`.

        The client of an ended session gets `SessionExpired` at once. The holder of an ended lease learns of the end
        with its next keep-alive. Until then, the old holder and a new holder may both rely on the same path.
        """
        body = EndLeaseRequest(lease_id).encode()
        await self._call_as_operator(Request(OpCode.END_LEASE, body, is_repeatable=True))

    async def snapshot(self) -> SnapshotResponse:
        """Tell the server to write a snapshot to its disk, and wait for it. Requires operator rights, see `end_lease`.

        Without the credentials of `super`, a server on this machine writes the snapshot: the connected server, if
        possible. The snapshot has everything applied before the request. Servers also write snapshots by themselves as
        their logs grow.
        """
        request = Request(OpCode.SNAPSHOT, SnapshotRequest().encode(), is_repeatable=True)
        answer = await self._call_as_operator(request)
        return SnapshotResponse.decode(answer.frame, ANSWER_OFFSET)

    async def change_members(
        self,
        joining: Sequence[JoiningMember] = (),
        leaving: Sequence[int] = (),
        *,
        version: int = ANY_VERSION,
        force: bool = False,
    ) -> None:
        """Begin a change of the cluster's members; `status().change` reports its progress. Requires operator rights.

        A joining member becomes a voter when it has caught up, unless it is to be a learner; at that moment, the
        members in `leaving` lose their votes. If `joining` names an existing member, that member gets the new address
        or role.

        `version`: index of the configuration to change, or -1 for any.

        Raises `BadVersion`, `ChangeRefused`, `NotOperator`.

        The change is given up if no majority of the new voters is running, even with `force`.

        With CRDT subtrees, the change is given up if a leaving member is down. `force` removes that member anyway,
        which loses the writes that no other member has.
        """
        body = ChangeMembersRequest(list(joining), list(leaving), version, not force).encode()
        await self._call_as_operator(Request(OpCode.CHANGE_MEMBERS, body, is_repeatable=False))

    async def transfer_leadership(self, to: int = 0) -> None:
        """Tell the leader to transfer leadership to member `to`, or with 0 to any voter. Requires operator rights.

        The client must be connected to the leader. Returns when the transfer has begun; `status()` names the leader.
        Raises `NotLeader` or `NotOperator`, and `ChangeRefused` if a transfer is impossible.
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

        `policy` is a `Policy` or its text. Requires ADMIN permission on `path`. For `kind=crdt` and `kind=chain`, a
        missing `path` is created with `acl`, as in `ensure_path`. A new CRDT subtree must be empty, or `NotEmpty` is
        raised. A policy that conflicts with a policy above or below `path` raises `BadArguments`.

        The call waits for all members in a new cluster, and also when it replaces a CRDT policy (see `clear_policy`).
        After `timeout` seconds it raises `ExtensionError`, and the subtree keeps its old policy. If the server is
        silent, the call raises `OperationTimeout`.
        """
        await set_policy(self, self.session.chroot.to_server(path), policy, acl, timeout)

    async def get_policy(self, path: str, *, inherited: bool = False) -> Policy | None:
        """Return the policy that was set for `path`, or None. `str(policy)` is its text.

        With `inherited`, return the policy that applies to `path`, which may be the policy of an ancestor.
        """
        return await get_policy(self.session, self.session.chroot.to_server(path), inherited=inherited)

    async def clear_policy(self, path: str, *, timeout: float = DEFAULT_POLICY_TIMEOUT) -> bool:
        """Remove the policy that was set for `path`, and return whether there was one. The znodes remain.

        A CRDT subtree refuses writes while the call waits for the last deltas of all members. After `timeout` seconds
        the call raises `ExtensionError`, and the subtree keeps its policy and accepts writes again. If the server is
        silent, the call raises `OperationTimeout`.
        """
        return await clear_policy(self, self.session.chroot.to_server(path), timeout)

    # Data types of CRDT subtrees (`coord_client.crdt`).

    def counter(self, path: str) -> CrdtCounter:
        """Return the CRDT counter at `path`, in a subtree with `kind=crdt type=counter`.

        The ordinary counter, which needs no policy and gives unique values, is `coord_client.recipes.Counter`.
        """
        return CrdtCounter(self._additions, self.session, self.session.chroot.to_server(path), self.default_acl)

    def max_register(self, path: str) -> CrdtMaxRegister:
        """Return the max-register at `path`, in a subtree with `kind=crdt type=max`."""
        return CrdtMaxRegister(self.session, self.session.chroot.to_server(path), self.default_acl)

    def register(self, path: str) -> CrdtRegister:
        """Return the register at `path`, in a subtree with `kind=crdt type=register`."""
        return CrdtRegister(self.session, self.session.chroot.to_server(path), self.default_acl)

    def grow_only_set(self, path: str) -> CrdtSet:
        """Return the set at `path`, in a subtree with `kind=crdt type=set`."""
        return CrdtSet(self.session, self.session.chroot.to_server(path), self.default_acl)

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

    def once_per(self, path: str, interval: float, *, wait: bool = False) -> AbstractAsyncContextManager[Held | None]:
        """Run a job on one worker per `interval` seconds: `async with client.once_per(path, 60) as run: if run: …`.

        All workers pass the same `path`, where the recipe keeps its znodes. The chosen worker gets a `Held`. The other
        workers get None, or `wait` for a later period. See `coord_client.recipes.once` for the guarantee.
        """
        return once_per(self, path, interval, wait=wait)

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
