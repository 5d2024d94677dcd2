"""A marked password is used in every way that the protocol allows, and is then searched for in everything."""

import json
import sys
from collections.abc import Iterator
from contextlib import suppress
from inspect import get_annotations
from pathlib import Path
from typing import Any, Final

import pytest
import trio
from kazoo.security import make_digest_acl_credential

from coord.admin import Admin
from coord.admin.four_letter_words import ask
from coord.core.state.znodes.acl import digest_of
from coord.server.monitoring.four_letter_words import WORDS
from coord.testing.local.ports import free_ports
from coord_client import ACL, Client, CoordError, connect
from coord_client._session.request import ANSWER_OFFSET, Request
from coord_protocol.jute import Record
from coord_protocol.multi import encode_multi_request
from coord_protocol.requests import AuthPacket, CreateMode, GetACLRequest, GetSASLRequest, OpCode, SetSASLResponse
from tests.cli.commands import Shell
from tests.passwords import answer
from tests.protocol.records import REQUESTS
from tests.servers import serving

pytestmark = [pytest.mark.e2e, pytest.mark.ci]

PASSWORD: Final = "marked-password"
CREDENTIALS: Final = (f"ann:{PASSWORD}", f"ann:{PASSWORD}:{PASSWORD}", f":{PASSWORD}", PASSWORD, f"super:{PASSWORD}")
IDENTITIES: Final = (
    ("auth", f"ann:{PASSWORD}"),
    ("auth", f"{PASSWORD}:"),
    ("auth", PASSWORD),
    ("digest", make_digest_acl_credential("ann", PASSWORD)),
    ("digest", PASSWORD + digest_of(PASSWORD.encode())),  # as ZooKeeper's clients hash credentials without a colon
    # The others are invalid.
    ("digest", PASSWORD),
    ("digest", f"ann:{PASSWORD}:cdrwa"),
    ("world", f"ann:{PASSWORD}"),
    ("ip", f"ann:{PASSWORD}"),
    ("x509", f"ann:{PASSWORD}"),
    ("ann", PASSWORD),
    (f"ann:{PASSWORD}", ""),
)
SUBTREES: Final = {"/plain": ["reads=session"], "/chain": ["kind=chain"], "/crdt": ["kind=crdt", "type=set"]}
MODES: Final = {OpCode.CREATE_CONTAINER: CreateMode.CONTAINER, OpCode.CREATE_TTL: CreateMode.PERSISTENT_WITH_TTL}

WITH_ACL: Final = [opcode for opcode, record in REQUESTS.items() if "acl" in get_annotations(record)]
"""Taken from the records, so that a future request with an ACL is sent as well."""


def requests_with(acl: list[ACL], parent: str) -> Iterator[tuple[OpCode, bytes]]:
    """Yield each request with an ACL alone, in a multi, and cut off. Other requests read the result and delete it."""
    path = f"{parent}/a"
    values: dict[str, Any] = {"path": path, "data": b"", "acl": acl, "version": -1, "ttl_ms": 60_000}
    values |= {"lock": "/leased", "owner": "ann", "token": 0, "is_sequential": False}
    values |= {"delay_ms": 60_000, "root": "", "gives_up": False}

    def record_of(opcode: OpCode) -> Record:
        known = values | {"flags": MODES.get(opcode, 0)}
        if opcode in (OpCode.CONTEND, OpCode.ACQUIRE_LEASE):
            known["path"] = f"{parent}/a__lock__"
        return REQUESTS[opcode](*(known[name] for name in get_annotations(REQUESTS[opcode])))

    for opcode in WITH_ACL:
        record = record_of(opcode)
        yield opcode, record.encode()[:-1]
        if opcode == OpCode.SET_ACL:
            yield OpCode.CREATE, REQUESTS[OpCode.CREATE](path, b"", [ACL(31, "world", "anyone")], 0).encode()
        for request in (opcode, record.encode()), (OpCode.MULTI, encode_multi_request([(opcode, record)])):
            yield request
            yield OpCode.GET_ACL, GetACLRequest(path).encode()
            yield OpCode.DELETE, record_of(OpCode.DELETE).encode()


async def reply_to(client: Client, opcode: OpCode, body: bytes = b"") -> bytes:
    request = Request(opcode, body)
    with suppress(CoordError):
        await client.session.call(request)
    return request.frame


async def use_in_acls(address: str, parent: str, replies: list[bytes]) -> None:
    async with connect(address, auth=[("digest", credentials) for credentials in CREDENTIALS]) as client:
        await client.lock("/leased").lease("ann").acquire(ttl=3600)
        for number, identity in enumerate(IDENTITIES):
            acl = [ACL(31, *identity), ACL(1, "world", "anyone")]
            replies += [await reply_to(client, *request) for request in requests_with(acl, parent)]
            with suppress(CoordError):
                await client.create(f"{parent}/kept-{number}", acl=acl)
        replies += [
            await reply_to(client, OpCode.WHO_AM_I),
            repr((await client.leases.list(), await Admin(client).status())).encode(),
        ]
        replies += [ask(address, word).encode() for word in WORDS]


async def use_in_logins(address: str, replies: list[bytes]) -> None:
    for scheme in ("ip", "x509", "sasl", "auth", "world", "super", "", f"ann:{PASSWORD}"):
        async with connect(address) as client:
            replies.append(await reply_to(client, OpCode.AUTH, AuthPacket(0, scheme, PASSWORD.encode()).encode()))
    for user, password in (("ann", PASSWORD), ("ann", f"{PASSWORD}?"), (PASSWORD, "")):
        async with connect(address) as client:
            challenge = await reply_to(client, OpCode.SASL, GetSASLRequest(b"").encode())
            nonce = (SetSASLResponse.decode(challenge, ANSWER_OFFSET).token or b"").decode().split('nonce="')[1]
            for token in (answer(nonce.partition('"')[0], user, password), f"\0ann\0{PASSWORD}".encode()):  # and PLAIN
                replies.append(await reply_to(client, OpCode.SASL, GetSASLRequest(token).encode()))


async def use_everywhere(address: str, replies: list[bytes]) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(use_in_logins, address, replies)
        for parent in SUBTREES:
            nursery.start_soon(use_in_acls, address, parent, replies)


def outputs_of_commands(shell: Shell) -> Iterator[bytes]:
    for line in (
        f"put /by-command x --acl auth:ann:{PASSWORD}:cdrwa --auth digest:ann:{PASSWORD}",
        f"acl set /by-command digest:ann:{PASSWORD}:cdrwa",
        f"acl set /by-command auth:ann:{PASSWORD}",
        f"acl get /by-command --auth digest:{PASSWORD}",
        f"ls / --auth {PASSWORD}",
        f"ls / --auth ann:{PASSWORD}",
        f"acl digest ann:{PASSWORD}",
    ):
        ended = shell.ask(*line.split())
        yield ended.stdout + ended.stderr.encode()


def test_password_is_found_nowhere(tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> None:
    users = tmp_path_factory.mktemp("secrets") / "users.json"
    users.write_text(json.dumps({"ann": PASSWORD}))
    digest = users.with_name("super")
    digest.write_text(digest_of(f"super:{PASSWORD}".encode()))
    address = f"127.0.0.1:{free_ports(1)[0]}"
    options = f"--client {address} --data {tmp_path}/data --audit-log {tmp_path}/audit --required-auth none"
    options += f" --log-level debug --four-letter-words * --sasl-users {users} --super-digest-file {digest}"
    shell, seen = Shell(address), list[bytes]()

    with serving([sys.executable, "-m", "coord", "serve", *options.split()], address, tmp_path) as server:
        for parent, policy in SUBTREES.items():
            assert shell.ask("put", "--if-absent", parent).code == shell.ask("policy", "set", parent, *policy).code == 0
        trio.run(use_everywhere, address, seen)
        seen += outputs_of_commands(shell)
        seen += [file.read_bytes() for file in (tmp_path / "data").rglob("*") if file.is_file()]  # before a snapshot
        assert shell.ask("backup", f"{tmp_path}/backup").code == 0
        server.terminate()
        server.wait()

    files = {str(file.relative_to(tmp_path)): file.read_bytes() for file in tmp_path.rglob("*") if file.is_file()}
    assert {"audit", "data", "backup"} <= {
        Path(name).parts[0] for name, content in files.items() if b"/plain/kept-0" in content
    }, "the search would find what these files store"
    assert [name for name, content in files.items() if PASSWORD.encode() in content] == []
    assert [content[:200] for content in seen if PASSWORD.encode() in content] == []
