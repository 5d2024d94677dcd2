"""Set and clear the policies of subtrees (`coord_protocol.policies`). `Admin` has the public methods.

A policy is a znode outside of every chroot, so the functions here take paths on the server.

Any member may have accepted writes to a CRDT subtree that the log does not contain yet. Ending or changing a CRDT
policy therefore takes two writes:

    close      `writes=off` is added to the policy. Each member stops accepting writes, and merges its last deltas
    replace    the new policy is written. The cluster refuses it with `NotEmpty` until all members have finished

If a member does not finish in time, the old policy is written again.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

import anyio

from coord.admin.server_status import read_status
from coord_client import Client
from coord_client._grants.context import outside_of_blocks
from coord_client._operations.pages import ChildPages
from coord_client._operations.policies import read_crdt_type, read_policies_above, read_policy, require_policies
from coord_client._runtime.timeouts import REPLY_TIMEOUT, timeout_to_seconds
from coord_client._session.lifetime import pin_session
from coord_client._session.request import Request
from coord_client._session.session import Session
from coord_protocol.arguments import require_seconds, require_type
from coord_protocol.errors import (
    BadArguments,
    BadVersion,
    CoordError,
    NoAuth,
    NodeExists,
    NoNode,
    NotEmpty,
    OperationTimeout,
    WaitTimeout,
)
from coord_protocol.jute import Record
from coord_protocol.paths import join, parent_of
from coord_protocol.policies import (
    DataType,
    Policy,
    parse_policy,
    policy_path,
    require_short_subtree,
    subtrees_containing,
)
from coord_protocol.records import ACL, OPEN_ACL_UNSAFE
from coord_protocol.requests import (
    ANY_VERSION,
    CreateRequest,
    DeleteRequest,
    OpCode,
    SetDataRequest,
)

DEFAULT_POLICY_TIMEOUT: Final = 10.0  # seconds to wait for all members; a healthy cluster needs less than one
RETRY_PAUSE: Final = 0.05  # seconds between two attempts to write a policy
MAX_SILENCE_MS: Final = 1000  # a member that has not answered the leader for longer is named as unreachable
REOPEN_TIMEOUT: Final = 2.0  # seconds for which a cancelled call still tries to restore the old policy


async def find_crdt_subtrees(client: Client, path: str) -> dict[str, DataType]:
    """Return the types of the CRDT subtrees below `path` by their roots, as far as the client can read policies.

    If `path` is in a CRDT subtree, the result has `path` as the only root.
    """
    if (type_ := await read_crdt_type(client, path)) is not None:
        return {path: type_}

    session = client.session
    server_path = session.chroot.to_server(path)
    policies = {}
    is_short_enough = server_path in subtrees_containing(server_path)  # a very long path cannot have a policy
    if session.has_extensions and is_short_enough:
        with suppress(NoAuth):
            policies = await _read_policies_below(session, server_path)
    return {session.chroot.to_client(root): policy.type for root, policy in policies.items() if policy.type is not None}


async def read_related_policies(session: Session, server_path: str) -> dict[str, Policy]:
    """Return the policies above, at and below `server_path`, by their subtrees. Raises `NoAuth`."""
    policies = await read_policies_above(session, server_path)
    if server_path in subtrees_containing(server_path):  # a very long path cannot have a policy
        policies |= await _read_policies_below(session, server_path)
    return policies


async def set_policy(
    client: Client, server_path: str, policy: Policy | str, acl: Sequence[ACL] | None, timeout: float
) -> None:
    """Implement `Admin.set_policy` for the subtree `server_path`."""
    require_type("policy", policy, str, Policy)
    new = parse_policy(str(policy))
    if server_path == "/":
        raise ValueError("the root has no policy: set one for each subtree below it")
    require_short_subtree(server_path, client.session.chroot.to_client(server_path))

    with _time_limit(client, server_path, timeout) as deadline:
        await require_policies(client.session, server_path)
        path = client.session.chroot.to_client(server_path)
        await client.sync()  # another client may have cleared a conflicting policy at another server
        with suppress(NoAuth):  # the cluster checks the same rule, but cannot name the other policy
            await _require_no_conflict(client.session, server_path, new)

        if _is_crdt_or_chain(new) and await client.exists(path) is None:
            await client.ensure_path(path, acl=acl)
        await _replace_policy(client, server_path, new, deadline)


@contextmanager
def _time_limit(client: Client, server_path: str, timeout: float) -> Iterator[float]:
    """Yield the time at which the block stops waiting for other members. Cancel the block if the server is silent."""
    require_seconds(timeout=timeout)
    # The additional time is for the reads that explain which member is missing.
    with anyio.move_on_after(timeout_to_seconds(timeout) + REPLY_TIMEOUT):
        yield anyio.current_time() + timeout
        return
    path = client.session.chroot.to_client(server_path)
    raise OperationTimeout(
        f"{path}: no reply to a change of its policy in {timeout:g} s; repeat the call, because a CRDT subtree may"
        " refuse writes until then"
    )


async def clear_policy(client: Client, server_path: str, timeout: float) -> bool:
    """Implement `Admin.clear_policy` for the subtree `server_path`."""
    with _time_limit(client, server_path, timeout) as deadline:
        session = client.session
        await require_policies(session, server_path)
        await client.sync()  # another client may have set the policy at another server
        policy, _ = await read_policy(session, server_path)
        if policy is None:
            return False
        await _replace_policy(client, server_path, None, deadline)

        # Clearing has only emptied the policy znode. Delete it too, unless another client has set a new policy.
        policy, version = await read_policy(session, server_path)
        if policy is None and version is not None:
            with suppress(NotEmpty, NoNode, BadVersion):  # an empty policy znode has no effect, and may have children
                request = DeleteRequest(policy_path(server_path), version)
                await _write(session, OpCode.DELETE, server_path, request)
        return True


def _is_crdt_or_chain(policy: Policy) -> bool:
    return policy.type is not None or policy.is_chain


async def _require_no_conflict(session: Session, server_path: str, new: Policy) -> None:
    """Raise `BadArguments` if a policy above or below the subtree excludes `new`."""
    to_client = session.chroot.to_client
    parent = parent_of(server_path)
    ancestors = () if parent == "/" else subtrees_containing(parent)
    for ancestor in ancestors:
        outer, _ = await read_policy(session, ancestor)
        if outer is not None and not outer.may_contain(new):
            conflict = f"is inside {to_client(ancestor)} ({outer}); choose a path outside it"
            raise BadArguments(to_client(server_path), summary=conflict)

    if _is_crdt_or_chain(new):
        inner_policies = await _read_policies_below(session, server_path)
        for subtree, inner in inner_policies.items():
            if not new.may_contain(inner):
                conflict = f"contains {to_client(subtree)} ({inner}); choose another path, or clear that policy"
                raise BadArguments(to_client(server_path), summary=conflict)


async def _read_policies_below(session: Session, server_path: str) -> dict[str, Policy]:
    """Return the policies of the descendants of `server_path`, by their subtrees."""
    policies = {}
    unvisited = [server_path]
    while unvisited:
        subtree = unvisited.pop()
        if subtree != server_path:
            policy, _ = await read_policy(session, subtree)
            if policy is not None:
                policies[subtree] = policy
        with suppress(NoNode):
            names = await ChildPages(session, policy_path(subtree)).read_all()
            unvisited += [join(subtree, name) for name in names]
    return policies


async def _replace_policy(client: Client, server_path: str, new: Policy | None, deadline: float) -> None:
    """Write the policy `new`, or clear the policy if `new` is None.

    Replacing a CRDT policy waits for all members, and raises `WaitTimeout` at `deadline`.
    """
    session = client.session
    try:
        await _put_policy(session, server_path, new)
        return
    except NotEmpty:
        # Either the subtree has data that a new CRDT policy forbids, or its old CRDT policy must be ended first.
        old, _ = await read_policy(session, server_path)
        await _require_empty(client, server_path, old, new)
        if old is None or old.type is None:
            raise
    await _end_crdt_policy(client, server_path, old, new, deadline)


async def _end_crdt_policy(client: Client, server_path: str, old: Policy, new: Policy | None, deadline: float) -> None:
    """Close a CRDT subtree for writes, and write the policy `new` once all members have merged their last deltas.

    If that fails, the subtree is opened for writes again.
    """
    session = client.session
    opened = old._replace(is_closed=False)
    closed = old._replace(is_closed=True)
    closed_version = None
    try:
        while True:
            # The policy is read in each round. Another client may be ending the same policy, and opens the subtree
            # again if it gives up.
            current, version = await read_policy(session, server_path)
            if current == opened and version is not None:
                closed_version = version + 1
                with suppress(BadVersion):  # another client has changed the policy
                    await _set_policy_data(session, server_path, closed, version)

            with suppress(NotEmpty):  # refused until all members have merged their writes
                return await _put_policy(session, server_path, new)

            await _require_empty(client, server_path, old, new)  # the last deltas may have created znodes
            if anyio.current_time() >= deadline:
                reason = await _explain_unmerged(client)
                raise WaitTimeout(f"{session.chroot.to_client(server_path)}: {reason}")
            await anyio.sleep(RETRY_PAUSE)
    except BaseException:
        if closed_version is not None:
            # The write expects the version of the closed policy, so that it does not undo a later change.
            with (
                outside_of_blocks(),
                pin_session(None),
                anyio.move_on_after(REOPEN_TIMEOUT, shield=True),
                suppress(CoordError),
            ):
                await _set_policy_data(session, server_path, opened, closed_version)
        raise


async def _explain_unmerged(client: Client) -> str:
    """Return why a CRDT policy could not be ended, with the members that the client's server cannot reach."""
    status = await read_status(client.session)
    unreachable = []
    for member_id, member in status.members.items():
        is_silent = member.silent_ms is not None and member.silent_ms > MAX_SILENCE_MS
        if member.link_problem or is_silent:
            unreachable.append(f"member {member_id}")

    suspects = " and ".join(unreachable) or "a member"
    return (
        f"the subtree keeps its CRDT policy, because {suspects} may have writes that are not merged "
        "yet: start or reconnect each member that is down in `coord status`, or remove it with `coord member remove "
        "ID --force`, and try again"
    )


async def _require_empty(client: Client, server_path: str, old: Policy | None, new: Policy | None) -> None:
    """Raise `NotEmpty` if `new` is a CRDT policy, and the subtree has data."""
    if new is None or new.type is None:
        return
    path = client.session.chroot.to_client(server_path)
    stat = await client.exists(path)
    if stat is None:
        return
    is_unwritten_counter = old is not None and old.type is DataType.COUNTER and stat.version == 0  # it reads as 0
    if stat.num_children or (stat.data_length and not is_unwritten_counter):
        remedy = "choose a new path, or clear its policy if it has one, and delete its znodes and its data first"
        raise NotEmpty(path, summary=f"is not empty, and its data cannot be converted to {new}; {remedy}") from None


async def _put_policy(session: Session, server_path: str, policy: Policy | None) -> None:
    """Write or create the policy znode. The server creates its missing parents."""
    with suppress(NoNode):
        return await _set_policy_data(session, server_path, policy, ANY_VERSION)

    request = CreateRequest(policy_path(server_path), _encode_policy(policy), OPEN_ACL_UNSAFE, 0)
    try:
        await _write(session, OpCode.CREATE, server_path, request)
    except NodeExists:  # another client has just created it
        await _set_policy_data(session, server_path, policy, ANY_VERSION)
    except NoNode:  # the server creates the parents only for an administrator of the subtree
        raise NoAuth(
            session.chroot.to_client(server_path), "changing its policy requires the permission ADMIN"
        ) from None


async def _set_policy_data(session: Session, server_path: str, policy: Policy | None, version: int) -> None:
    request = SetDataRequest(policy_path(server_path), _encode_policy(policy), version)
    await _write(session, OpCode.SET_DATA, server_path, request)


async def _write(session: Session, opcode: OpCode, server_path: str, record: Record) -> None:
    await session.call(Request(opcode, record.encode(), policy_path(server_path)))


def _encode_policy(policy: Policy | None) -> bytes:
    return b"" if policy is None else str(policy).encode()
