"""Encoded commands for tests. A function with `session` and `epoch` makes a command of that connection.

An operation of a multi is written like a command, and `multi` ignores its session.
"""

from collections.abc import Sequence
from typing import Final, get_args

import msgspec
from msgspec.structs import replace

from coord.core.state.log import command_bodies as bodies
from coord.core.state.log.command_bodies import Body, logged_acl
from coord.core.state.log.commands import Command, InMulti, InSession, encode
from coord.core.state.subtrees.crdt.delta import Delta
from coord.core.state.znodes.acl import NO_IDENTITY, Identity
from coord_protocol.leases import ANY_TOKEN
from coord_protocol.queues import Health

_AclList = Sequence[tuple[int, str, str]]

KINDS_OF_CLIENTS: Final[frozenset[type[Body]]] = frozenset(get_args(InSession | InMulti))
"""The bodies that a client's request can cause in its session."""


def command(body: Body, session: int = 0, epoch: int = 0) -> bytes:
    """Return a command with any body. Raises `MarshallingError` where a server would."""
    return encode(body, session, epoch)


def decoded(encoded: bytes) -> Command:
    return msgspec.msgpack.decode(encoded, type=Command)


def with_body(encoded: bytes, body: bytes) -> bytes:
    """Return the command with other bytes as its body, which need not be valid."""
    return msgspec.msgpack.encode(replace(decoded(encoded), body=body))


def numbered(encoded: bytes, number: int, acknowledged: int) -> bytes:
    return msgspec.msgpack.encode(replace(decoded(encoded), numbers=(number, acknowledged)))


def multi(session: int, epoch: int, operations: Sequence[tuple[int, bytes]]) -> bytes:
    """Return a multi of pairs of an opcode and a command."""
    parts = [msgspec.msgpack.encode((opcode, msgspec.Raw(decoded(one).body))) for opcode, one in operations]
    return encode(bodies.Multi(parts), session, epoch)


# Znodes


def create(session: int, epoch: int, path: str, data: bytes | None, acl: _AclList, mode: int, ttl_ms: int = 0) -> bytes:
    return encode(bodies.Create(path, data, logged_acl(acl), mode, ttl_ms), session, epoch)


def delete(session: int, epoch: int, path: str, version: int) -> bytes:
    return encode(bodies.Delete(path, version), session, epoch)


def set_data(session: int, epoch: int, path: str, data: bytes | None, version: int) -> bytes:
    return encode(bodies.SetData(path, data, version), session, epoch)


def set_acl(session: int, epoch: int, path: str, acl: _AclList, version: int) -> bytes:
    return encode(bodies.SetAcl(path, logged_acl(acl), version), session, epoch)


def contend(
    session: int, epoch: int, prefix: str, data: bytes | None = b"", root: str = "", *, gives_up: bool = False
) -> bytes:
    return encode(bodies.Contend(prefix, data, None, root, gives_up), session, epoch)


def put_protected(
    session: int, epoch: int, path: str, data: bytes | None, acl: Sequence[tuple[int, str, str]]
) -> bytes:
    return encode(bodies.PutProtected(path, data, logged_acl(acl), 0), session, epoch)


def put_ttl(session: int, epoch: int, path: str, data: bytes | None, ttl_ms: int) -> bytes:
    return encode(bodies.PutTtl(path, data, None, ttl_ms), session, epoch)


def claim(
    session: int,
    epoch: int,
    directory: str,
    holder: str = "holder",
    retry_delay_ms: int = 0,
    health: Health = Health.HEALTHY,
) -> bytes:
    return encode(bodies.Claim(directory, holder, retry_delay_ms, health), session, epoch)


def prune(paths: Sequence[str]) -> bytes:
    return encode(bodies.Prune(tuple(paths)))


def merge(delta: Delta) -> bytes:
    return encode(bodies.Merge(delta))


# Sessions and leases


def create_session(timeout_ms: int, address: str, name: str = "", identity: Identity = NO_IDENTITY) -> bytes:
    return encode(bodies.CreateSession(timeout_ms, address, name, *identity))


def attach_session(session: int, timeout_ms: int, address: str, identity: Identity = NO_IDENTITY) -> bytes:
    return encode(bodies.AttachSession(session, timeout_ms, address, *identity))


def keep_alive(touches: Sequence[tuple[int, int]]) -> bytes:
    return encode(bodies.KeepAlive(list(touches)))


def add_auth(session: int, epoch: int, scheme: str, name: str) -> bytes:
    return encode(bodies.AddAuth(scheme, name), session, epoch)


def close_session(session: int, epoch: int) -> bytes:
    return encode(bodies.CloseSession(), session, epoch)


def acquire_lease(session: int, epoch: int, lock: str, owner: str, ttl_ms: int) -> bytes:
    return encode(bodies.AcquireLease(f"{lock}/x__lock__", owner, ttl_ms, None, "", gives_up=False), session, epoch)


def create_key(session: int, epoch: int, path: str, lock: str, owner: str) -> bytes:
    return encode(bodies.CreateWithLease(path, b"", None, False, lock, owner, ANY_TOKEN), session, epoch)


# The cluster


def init_cluster(cluster_id: int, secret: bytes, *, closed_root: bool = False) -> bytes:
    return encode(bodies.InitCluster(cluster_id, secret, closed_root))


def announce(
    member: int,
    client: str,
    peer: str = "",
    directory: int = 0,
    level: int = 1,
    *,
    is_published: bool = False,
    avoids_leadership: bool = False,
) -> bytes:
    return encode(bodies.Announce(member, client, peer, directory, is_published, level, avoids_leadership))


def raise_feature_level(level: int, members: Sequence[int]) -> bytes:
    return encode(bodies.RaiseFeatureLevel(level, tuple(members)))
