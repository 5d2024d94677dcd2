"""Set and clear the policies of subtrees (`coord_protocol.policies`). `Admin` has the public methods.

A policy is a znode outside of every chroot, so the functions here take paths on the server.

Any member may have accepted writes to a CRDT subtree that the log does not contain yet. Ending or changing a CRDT
policy therefore takes two writes:

    close      `writes=off` is added to the policy. Each member stops accepting writes, and merges its last deltas
    replace    the new policy is written. The cluster refuses it with `NotEmpty` until all members have finished

If a member does not finish in time, the old policy is written again.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

import anyio

from coord.admin.server_status import read_status
from coord_client import Client
from coord_client._grants.blocks import outside_of_blocks
from coord_client._operations.pages import ChildPages
from coord_client._operations.policies import crdt_type, read_policy, require_policies
from coord_client._runtime.timeouts import REPLY_TIMEOUT, seconds_of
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
from coord_protocol.policies import DataType, Policy, parse_policy, policy_path, subtrees_containing
from coord_protocol.records import ACL, OPEN_ACL_UNSAFE
from coord_protocol.requests import (
    ANY_VERSION,
    CreateRequest,
    DeleteRequest,
    OpCode,
    SetDataRequest,
)

DEFAULT_POLICY_TIMEOUT: Final = 10.0  # seconds to wait for all members; a healthy cluster needs less than one
PAUSE: Final = 0.05  # seconds between two attempts to write a policy
SILENT_MS: Final = 1000  # a member that has not answered the leader for longer is named as unreachable
REOPEN_TIMEOUT: Final = 2.0  # seconds for which a cancelled call still tries to restore the old policy


async def crdt_subtrees(client: Client, path: str) -> dict[str, DataType]:
    """Return the types of the CRDT subtrees below `path` by their roots, as far as the client can read policies.

    If `path` is in a CRDT subtree, the result has `path` as the only root.
    """
    if (type_ := await crdt_type(client, path)) is not None:
        return {path: type_}
    session, full, below = client.session, client.session.chroot.to_server(path), {}
    if session.has_extensions and full in subtrees_containing(full):  # a longer path cannot have a policy
        with suppress(NoAuth):
            below = await _policies_below(session, full)
    return {session.chroot.to_client(root): policy.type for root, policy in below.items() if policy.type is not None}


async def set_policy(
    client: Client, full: str, policy: Policy | str, acl: Sequence[ACL] | None, timeout: float
) -> None:
    """Implement `Admin.set_policy` for the subtree `full`."""
    require_type("policy", policy, str, Policy)
    new = parse_policy(str(policy))
    if full == "/":
        raise ValueError("the root has no policy: set one for each subtree below it")
    with _changing(client, full, timeout) as deadline:
        await require_policies(client.session, full)
        path = client.session.chroot.to_client(full)
        await client.sync()  # another client may have cleared a conflicting policy at another server
        with suppress(NoAuth):  # the cluster checks the same rule, but cannot name the other policy
            await _require_no_conflict(client.session, full, new)
        if (new.type is not None or new.is_chain) and await client.exists(path) is None:
            await client.ensure_path(path, acl=acl)
        await _replace(client, full, new, deadline)


@contextmanager
def _changing(client: Client, full: str, timeout: float) -> Iterator[float]:
    """Yield the time at which the block stops waiting for other members. Cancel the block if the server is silent."""
    require_seconds(timeout=timeout)
    # The additional time is for the reads that explain which member is missing.
    with anyio.move_on_after(seconds_of(timeout) + REPLY_TIMEOUT):
        yield anyio.current_time() + timeout
        return
    raise OperationTimeout(
        f"{client.session.chroot.to_client(full)}: no reply to a change of its policy in {timeout:g} s; repeat the"
        " call, because a CRDT subtree may refuse writes until then"
    )


async def clear_policy(client: Client, full: str, timeout: float) -> bool:
    """Implement `Admin.clear_policy` for the subtree `full`."""
    with _changing(client, full, timeout) as deadline:
        session = client.session
        await require_policies(session, full)
        await client.sync()  # another client may have set the policy at another server
        if (await read_policy(session, full)).policy is None:
            return False
        await _replace(client, full, None, deadline)
        policy, version = await read_policy(session, full)
        if policy is None and version is not None:
            with suppress(NotEmpty, NoNode, BadVersion):  # an empty policy znode has no effect, and may have children
                await _write(session, OpCode.DELETE, full, DeleteRequest(policy_path(full), version))
        return True


async def _require_no_conflict(session: Session, full: str, new: Policy) -> None:
    """Raise `BadArguments` if a policy above or below the subtree excludes `new`."""
    shown = session.chroot.to_client
    above = parent_of(full)
    for subtree in subtrees_containing(above) if above != "/" else ():
        outer = (await read_policy(session, subtree)).policy
        if outer is not None and not outer.may_contain(new):
            raise BadArguments(shown(full), summary=f"is inside {shown(subtree)} ({outer}); choose a path outside it")
    if new.type is not None or new.is_chain:
        for subtree, inner in (await _policies_below(session, full)).items():
            if not new.may_contain(inner):
                conflict = f"contains {shown(subtree)} ({inner}); choose another path, or clear that policy"
                raise BadArguments(shown(full), summary=conflict)


async def _policies_below(session: Session, full: str) -> dict[str, Policy]:
    """Return the policies of the descendants of `full`, by their subtrees."""
    policies, unvisited = {}, [full]
    while unvisited:
        subtree = unvisited.pop()
        if subtree != full and (policy := (await read_policy(session, subtree)).policy) is not None:
            policies[subtree] = policy
        with suppress(NoNode):
            unvisited += [join(subtree, name) for name in await ChildPages(session, policy_path(subtree)).read_all()]
    return policies


async def _replace(client: Client, full: str, new: Policy | None, deadline: float) -> None:
    """Write the policy `new`, or clear the policy if `new` is None.

    A CRDT subtree is closed for writes first, and is opened again if the change fails.
    """
    session = client.session
    try:
        return await _put(session, full, new)
    except NotEmpty:
        old = (await read_policy(session, full)).policy
        await _require_empty(client, full, old, new)
        if old is None or old.type is None:
            raise
    opened, closed_version = old._replace(is_closed=False), None
    try:
        while True:
            # The policy is read in each round. Another client may be ending the same policy, and opens the subtree
            # again if it gives up.
            current, version = await read_policy(session, full)
            if current == opened and version is not None:
                closed_version = version + 1
                with suppress(BadVersion):  # another client has changed the policy
                    await _set(session, full, old._replace(is_closed=True), version)
            with suppress(NotEmpty):
                return await _put(session, full, new)
            await _require_empty(client, full, old, new)  # the last deltas may have created znodes
            if anyio.current_time() >= deadline:
                raise WaitTimeout(f"{session.chroot.to_client(full)}: {await _why_unmerged(client)}")
            await anyio.sleep(PAUSE)
    except BaseException:
        if closed_version is not None:
            # The write expects the version of the closed policy, so that it does not undo a later change.
            with outside_of_blocks(), anyio.move_on_after(REOPEN_TIMEOUT, shield=True), suppress(CoordError):
                await _set(session, full, opened, closed_version)
        raise


async def _why_unmerged(client: Client) -> str:
    """Return why a CRDT policy could not be ended, with the members that the client's server cannot reach."""
    members = (await read_status(client.session)).members
    unreachable = " and ".join(
        f"member {number}"
        for number, member in members.items()
        if member.link_problem or (member.silent_ms or 0) > SILENT_MS
    )
    return (
        f"the subtree keeps its CRDT policy, because {unreachable or 'a member'} may have writes that are not merged "
        "yet: start or reconnect each member that is down in `coord status`, or remove it with `coord member remove "
        "ID --force`, and try again"
    )


async def _require_empty(client: Client, full: str, old: Policy | None, new: Policy | None) -> None:
    """Raise `NotEmpty` if `new` is a CRDT policy, and the subtree has data."""
    if new is None or new.type is None:
        return
    path = client.session.chroot.to_client(full)
    stat = await client.exists(path)
    if stat is None:
        return
    is_unwritten_counter = old is not None and old.type is DataType.COUNTER and stat.version == 0  # it reads as 0
    if stat.num_children or (stat.data_length and not is_unwritten_counter):
        remedy = "choose a new path, or clear its policy if it has one, and delete its znodes and its data first"
        raise NotEmpty(path, summary=f"is not empty, and its data cannot be converted to {new}; {remedy}") from None


async def _put(session: Session, full: str, policy: Policy | None) -> None:
    """Write or create the policy znode. The server creates its missing parents."""
    with suppress(NoNode):
        return await _set(session, full, policy, ANY_VERSION)
    try:
        await _write(
            session, OpCode.CREATE, full, CreateRequest(policy_path(full), _data_of(policy), OPEN_ACL_UNSAFE, 0)
        )
    except NodeExists:
        await _set(session, full, policy, ANY_VERSION)
    except NoNode:  # the server creates the parents only for an administrator of the subtree
        raise NoAuth(session.chroot.to_client(full), "changing its policy requires the permission ADMIN") from None


async def _set(session: Session, full: str, policy: Policy | None, version: int) -> None:
    await _write(session, OpCode.SET_DATA, full, SetDataRequest(policy_path(full), _data_of(policy), version))


async def _write(session: Session, opcode: OpCode, full: str, record: Record) -> None:
    await session.call(Request(opcode, record.encode(), policy_path(full)))


def _data_of(policy: Policy | None) -> bytes:
    return b"" if policy is None else str(policy).encode()
