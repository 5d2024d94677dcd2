"""Read the policies of subtrees (`coord_protocol.policies`). `coord.admin` sets and clears them.

A policy is a znode outside every chroot, so these functions take paths on the server.
"""

from collections.abc import Mapping
from typing import NamedTuple

from coord_client._operations.base_client import BaseClient
from coord_client._session.request import ANSWER_OFFSET, Request
from coord_client._session.session import Session
from coord_protocol.errors import ExtensionUnavailable, NoAuth, NoNode
from coord_protocol.policies import DataType, Policy, parse_policy, policy_path, subtrees_containing
from coord_protocol.requests import GetDataRequest, GetDataResponse, OpCode


class _Stored(NamedTuple):
    """Content and version of a policy znode."""

    policy: Policy | None
    """None if the znode is empty or does not exist."""
    version: int | None
    """None if the znode does not exist."""


async def get_policy(session: Session, server_path: str, *, inherited: bool) -> Policy | None:
    """Return the policy that was set for `server_path`, or with `inherited` the policy that applies there."""
    await require_policies(session, server_path)
    if not inherited:
        stored = await read_policy(session, server_path)
        return stored.policy

    return find_applied_policy(await read_policies_above(session, server_path), server_path)


async def read_policies_above(session: Session, server_path: str) -> dict[str, Policy]:
    """Return the policies of `server_path` and of its ancestors, by their subtrees."""
    policies = {}
    for subtree in subtrees_containing(server_path):
        policy, version = await read_policy(session, subtree)
        if version is None:
            break  # a policy znode that does not exist has no descendants
        if policy is not None:
            policies[subtree] = policy
    return policies


def find_applied_policy(policies: Mapping[str, Policy], server_path: str) -> Policy | None:
    """Return the policy that applies at `server_path`. `policies` has the policies by their subtrees."""
    # Walk from the top down. The innermost policy applies, but a CRDT or chain policy covers its whole subtree.
    innermost = None
    for subtree in subtrees_containing(server_path):
        policy = policies.get(subtree)
        if policy is None:
            continue
        if policy.type is not None or policy.is_chain:
            return policy
        innermost = policy
    return innermost


async def read_crdt_type(client: BaseClient, path: str) -> DataType | None:
    """Return the type of the CRDT subtree that contains `path`.

    Return None if `path` is not in a CRDT subtree, or if the client cannot read policies.
    """
    try:
        policy = await get_policy(client.session, client.session.chroot.to_server(path), inherited=True)
    except ExtensionUnavailable, NoAuth:
        return None
    return None if policy is None else policy.type


async def require_policies(session: Session, server_path: str) -> None:
    """Raise `ExtensionUnavailable` if the server is a ZooKeeper."""
    await session.require_extensions(f"{session.chroot.to_client(server_path)}: policies need coord's servers")


async def read_policy(session: Session, server_path: str) -> _Stored:
    """Read the policy znode of a subtree."""
    path = policy_path(server_path)
    body = GetDataRequest(path, watch=False).encode()
    try:
        answer = await session.call(Request(OpCode.GET_DATA, body, path, is_repeatable=True))
    except NoNode:
        return _Stored(policy=None, version=None)

    response = GetDataResponse.decode(answer.frame, ANSWER_OFFSET)
    policy = parse_policy(response.data.decode()) if response.data else None
    return _Stored(policy, response.stat.version)
