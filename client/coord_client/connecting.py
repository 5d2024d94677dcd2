"""`connect`: open a client for a list of servers, and close it at the end of a scope."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from random import Random, SystemRandom
from typing import TYPE_CHECKING, Final

from coord_client.chroot import Chroot
from coord_client.client import Client
from coord_client.client_tasks import client_tasks, wait_for_first_connection
from coord_client.dialing import Dial, dial_tcp
from coord_client.host_provider import HostProvider, parse_hosts
from coord_client.options import DEFAULT_DRIFT, DEFAULT_SESSION_TIMEOUT, SessionOptions
from coord_client.session import Session
from coord_protocol.arguments import require_optional_seconds, require_seconds, require_type, wrong_type
from coord_protocol.errors import LocalProtocolError
from coord_protocol.frames import MAX_FRAME_BYTES
from coord_protocol.records import ACL, OPEN_ACL_UNSAFE

if TYPE_CHECKING:
    from ssl import SSLContext

MAX_SESSION_TIMEOUT: Final = 2**31 // 1000  # seconds; the handshake has milliseconds in 32 bits


@asynccontextmanager
async def connect(
    hosts: str,
    *,
    session_timeout: float = DEFAULT_SESSION_TIMEOUT,
    name: str | None = None,
    auth: Iterable[tuple[str, str | bytes]] = (),
    default_acl: Iterable[ACL] = OPEN_ACL_UNSAFE,
    connect_timeout: float | None = None,
    retry_timeout: float | None = None,
    drift: float = DEFAULT_DRIFT,
    tls: SSLContext | None = None,
    read_only: bool = False,
    max_request_bytes: int = MAX_FRAME_BYTES,
    dial: Dial = dial_tcp,
    host_provider: HostProvider | None = None,
    rng: Random | None = None,
) -> AsyncIterator[Client]:
    """Open a session with one of `hosts` ("host:port,host:port/chroot"), and close it at the end of the scope.

    - `session_timeout`: seconds for which the servers keep the session without hearing from the client.
    - `name`: shown to other clients as the holder of this session's locks and znodes. Without a name, locks and
      other recipes show `host:pid`.
    - `auth`: identities such as ("digest", "user:password").
    - `default_acl`: ACL of each znode that the client or one of its recipes creates without an explicit ACL. With
      `CREATOR_ALL_ACL`, only clients with the same identities can use or delete these znodes.
    - `connect_timeout`: seconds to wait for the first connection before `OperationTimeout` is raised. The default is
      `session_timeout`.
    - `retry_timeout`: seconds for which an operation waits for a connection. The default is `session_timeout`.
    - `drift`: safety margin for clocks of different speed. The client relies on the session for only (1 - drift) of
      the timeout that the server has granted.
    - `tls`: context for TLS connections, such as `ssl.create_default_context(cafile=…)`. Call its `load_cert_chain`
      if the servers ask for a certificate.
    - `read_only`: also use a server that has no quorum. That server's data may be stale, and it accepts only writes
      to CRDT subtrees. Other writes raise `NotReadOnly`.
    - `max_request_bytes`: the setting `jute.maxbuffer` of ZooKeeper servers; coord announces its own limit. Larger
      requests raise `RequestTooLarge`.

    For tests:

    - `dial`: function that opens a connection, in place of TCP.
    - `host_provider`: decides the order and pace of connection attempts.
    - `rng`: source of all randomness of the client and its recipes. Unique znode names come from it, so each client
      needs a different seed.
    """
    addresses, chroot = parse_hosts(hosts)
    _check_times(session_timeout, drift, connect_timeout=connect_timeout, retry_timeout=retry_timeout)
    require_type("name", name, str, optional=True)
    require_type("max_request_bytes", max_request_bytes, int)
    acl = tuple(default_acl)
    if not acl or not all(isinstance(entry, ACL) for entry in acl):
        raise LocalProtocolError(
            f"default_acl: expected a sequence of ACL such as CREATOR_ALL_ACL, not {default_acl!r}"
        )
    rng = rng or SystemRandom()  # unlike `Random`, it has no state that forked processes would share
    options = SessionOptions(
        session_timeout=session_timeout,
        connect_timeout=session_timeout if connect_timeout is None else connect_timeout,
        retry_timeout=session_timeout if retry_timeout is None else retry_timeout,
        drift=drift,
        max_request_bytes=max_request_bytes,
        name=name,
        dial=dial,
        tls=tls,
    )
    session = Session(
        host_provider or HostProvider(addresses, shuffle=rng.shuffle, jitter=rng.random),
        Chroot(chroot),
        options,
        rng,
        credentials=map(_credentials_of, auth),
        accepts_read_only=read_only,
    )
    async with client_tasks(session) as tasks:
        await wait_for_first_connection(session, hosts)
        yield Client(session, tasks, acl)


def _credentials_of(identity: object) -> tuple[str, bytes]:
    match identity:
        case (str(scheme), str(text)):
            return scheme, text.encode()
        case (str(scheme), bytes(data)):
            return scheme, data
    raise wrong_type("each item of auth", identity, 'a pair such as ("digest", "user:password")')


def _check_times(session_timeout: float, drift: float, **timeouts: float | None) -> None:
    require_seconds(session_timeout=session_timeout)
    require_optional_seconds(**timeouts)
    require_type("drift", drift, float, int)
    if not 0 < session_timeout <= MAX_SESSION_TIMEOUT:
        raise LocalProtocolError(f"session_timeout is above 0 and up to {MAX_SESSION_TIMEOUT} s, not {session_timeout}")
    if not 0 <= drift < 1:
        raise LocalProtocolError(f"drift is a fraction from 0 to below 1, not {drift}")
    for option, seconds in timeouts.items():
        if seconds is not None and not seconds >= 0:
            raise LocalProtocolError(f"{option} is a number of seconds, not {seconds}")
