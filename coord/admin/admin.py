"""The class `Admin`, which has all public calls of this package."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from coord.admin.history.pages import HistoryReader
from coord.admin.history.queries import ClusterHistory
from coord.admin.operators import as_operator
from coord.admin.policies import DEFAULT_POLICY_TIMEOUT, clear_policy, set_policy
from coord.admin.proofs import prove
from coord.admin.requests import call_extension
from coord.admin.server_status import read_status
from coord_client import Client
from coord_client._operations.policies import get_policy
from coord_protocol.extensions import (
    ChangeMembersRequest,
    EndLeaseRequest,
    EraseHistoryRequest,
    JoiningMember,
    SnapshotRequest,
    SnapshotResponse,
    TransferLeadershipRequest,
)
from coord_protocol.jute import Record
from coord_protocol.policies import Policy
from coord_protocol.records import ACL
from coord_protocol.requests import ANY_VERSION, OpCode

if TYPE_CHECKING:
    from coord.core.proofs import LogHead
    from coord.core.status import ServerStatus


class Admin:
    """Calls that inspect and operate the cluster of a client: `await Admin(client).status()`.

    Some calls require operator rights. Operators are clients with the credentials of `super`, and processes on the
    server's machine that run as the server's user or as root. Other clients get `NotOperator`.

    All methods raise `ExtensionUnavailable` on ZooKeeper.
    """

    def __init__(self, client: Client) -> None:
        """Use the session of `client`. Raises `TypeError` for a client of `coord_client.sync`."""
        if not isinstance(client, Client):
            raise TypeError(
                f"Admin needs an async client, not {type(client).__module__}.{type(client).__name__}; open one with"
                " `async with coord_client.connect(…)`, and in a thread call that code with `anyio.run`"
            )
        self._client = client
        self._session = client.session
        self.history: ClusterHistory = ClusterHistory(HistoryReader(client))
        """Past changes, holders and values of znodes: `await admin.history.holders("/locks/report")`."""

    async def status(self) -> ServerStatus:
        """Return the server's status: its own state and its cluster's state."""
        return await read_status(self._session)

    async def set_policy(
        self,
        path: str,
        policy: Policy | str,
        *,
        acl: Sequence[ACL] | None = None,
        timeout: float = DEFAULT_POLICY_TIMEOUT,
    ) -> None:
        """Set the policy of a subtree for all clients. Requires ADMIN permission on `path`.

        `policy` is a `Policy` or its text, such as "kind=crdt type=counter". For `kind=crdt` and `kind=chain`, a
        missing `path` is created with `acl`, as in `Client.ensure_path`. A new CRDT subtree must be empty, or
        `NotEmpty` is raised. A policy that conflicts with a policy above or below `path` raises `BadArguments`.

        The call waits for all members in a new cluster, and also when it replaces a CRDT policy (see `clear_policy`).
        After `timeout` seconds it raises `WaitTimeout`, and the subtree keeps its old policy. If the server is
        silent, the call raises `OperationTimeout`.
        """
        await set_policy(self._client, self._session.chroot.to_server(path), policy, acl, timeout)

    async def get_policy(self, path: str, *, inherited: bool = False) -> Policy | None:
        """Return the policy that was set for `path`, or None. `str(policy)` is its text.

        With `inherited`, return the policy that applies to `path`, which may be the policy of an ancestor.
        """
        return await get_policy(self._session, self._session.chroot.to_server(path), inherited=inherited)

    async def clear_policy(self, path: str, *, timeout: float = DEFAULT_POLICY_TIMEOUT) -> bool:
        """Remove the policy that was set for `path`, and return whether there was one. The znodes remain.

        A CRDT subtree refuses writes while the call waits for the last deltas of all members. After `timeout` seconds
        the call raises `WaitTimeout`, and the subtree keeps its policy and accepts writes again. If the server is
        silent, the call raises `OperationTimeout`.
        """
        return await clear_policy(self._client, self._session.chroot.to_server(path), timeout)

    async def revoke_lease(self, lease_id: int) -> None:
        """End the lease or session `lease_id`, and delete its znodes. Requires operator rights. Raises `NoLease`.

        The client of an ended session gets `SessionExpired` at once. The holder of an ended lease learns of the end
        with its next keep-alive. Until then, the old holder and a new holder may both rely on the same path.
        """
        await self._call_as_operator(OpCode.END_LEASE, EndLeaseRequest(lease_id))

    async def snapshot(self) -> SnapshotResponse:
        """Tell the server to write a snapshot to its disk, and wait for it. Requires operator rights.

        Without the credentials of `super`, a server on this machine writes the snapshot: the connected server, if
        possible. The snapshot has everything applied before the request. Servers also write snapshots by themselves as
        their logs grow. Raises `QuotaExceeded` if the server's disk is full or hangs.
        """
        answer = await self._call_as_operator(OpCode.SNAPSHOT, SnapshotRequest(), is_repeatable=True)
        return SnapshotResponse.decode(answer)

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
        record = ChangeMembersRequest(list(joining), list(leaving), version, not force)
        await self._call_as_operator(OpCode.CHANGE_MEMBERS, record)

    async def transfer_leadership(self, to: int = 0) -> None:
        """Tell the leader to transfer leadership to member `to`, or with 0 to any voter. Requires operator rights.

        The client must be connected to the leader. Returns when the transfer has begun; `status()` names the leader.
        Raises `NotLeader` or `NotOperator`, and `ChangeRefused` if a transfer is impossible.
        """
        await self._call_as_operator(OpCode.TRANSFER_LEADERSHIP, TransferLeadershipRequest(to), is_repeatable=True)

    async def head(self) -> LogHead:
        """Return the head of the cluster's log: a hash of everything committed before this call.

        Store the head outside of the cluster, and verify later with `prove` that this log was not changed.
        """
        return await prove(self._client, None, 0)

    async def prove(self, head: LogHead | None = None, *, zxid: int = 0) -> LogHead:
        """Verify that the cluster's log still begins with everything before `head`, and return the current head.

        `zxid`: a write (`Stat.mzxid`) that the log must contain. Raises `ClusterReset` if the proof fails, and
        `ProofUnavailable` if the log after `head` or that write is deleted. Servers keep at least the newest 64 MiB of
        the log, so store the returned head for the next call.
        """
        return await prove(self._client, head, zxid)

    async def erase_history(self) -> None:
        """Erase the history of changes on all members, for example after a secret was stored by mistake.

        Requires operator rights. Watches can no longer resume from earlier positions.
        """
        await self._call_as_operator(OpCode.ERASE_HISTORY, EraseHistoryRequest())

    async def _call_as_operator(self, opcode: OpCode, record: Record, *, is_repeatable: bool = False) -> bytes:
        async def call(client: Client) -> bytes:
            return await call_extension(client.session, opcode, record.encode(), is_repeatable=is_repeatable)

        return await as_operator(self._client, call)
