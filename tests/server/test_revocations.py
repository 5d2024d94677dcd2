"""Open connections lose their access when their user or their CA is removed from the server's files."""

import json
import os
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from coord.core.state.znodes.acl import digest_of
from coord.server import revocations
from coord.server.configuration.settings import PeerTls, Settings, TlsSettings
from coord.server.security import secrets
from coord.server.server import RunningServer, serve
from coord.server.storage.memory import MemoryFiles
from coord.testing.local.ports import LOOPBACK, free_ports
from coord_client import ACL, AuthFailed, Client, NoAuth, connect
from coord_protocol.address import Address
from tests.certificates import Authority
from tests.e2e.clusters import TEST_TIMEOUT
from tests.waiting import until

pytestmark = pytest.mark.e2e


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(secrets, "CHECK_INTERVAL", 0.01)
    monkeypatch.setattr(revocations, "POLL_INTERVAL", 0.01)


@asynccontextmanager
async def serving(settings: Settings) -> AsyncIterator[str]:
    """Run a server in this task's event loop, and yield its address."""

    async def run(task_status: trio.TaskStatus[str]) -> None:
        async def report(server: RunningServer) -> None:
            task_status.started(str(server.address))
            await trio.sleep_forever()

        await serve(replace(settings, client=Address(LOOPBACK, 0)), report, MemoryFiles())

    async with trio.open_nursery() as nursery:
        yield await nursery.start(run)
        nursery.cancel_scope.cancel()


def store(file: Path, content: bytes) -> None:
    scratch = file.with_suffix(".new")
    scratch.write_bytes(content)
    os.replace(scratch, file)


def store_users(file: Path, users: Mapping[str, str]) -> None:
    store(file, json.dumps(users).encode())


def store_cas(file: Path, *authorities: Authority) -> None:
    store(file, b"".join(authority.pem.read_bytes() for authority in authorities))


async def has_first_connection(client: Client) -> bool:
    await client.sync()
    return client.session.connections == 1


async def check_lockout(address: str, login: str, users: Path, remaining: Mapping[str, str]) -> None:
    """Log in with SASL, replace the users, and wait until the server has shut out the client."""

    async def stay_connected() -> None:
        async with connect(address, auth=[("sasl", login)]) as client:
            await client.sync()
            store_users(users, remaining)
            with trio.fail_after(TEST_TIMEOUT):
                while True:
                    await client.sync()
                    await trio.sleep(0.01)

    with pytest.raises(AuthFailed):
        await stay_connected()
    assert json.loads(users.read_text()) == remaining, "the first login has succeeded"


async def test_removed_user_is_disconnected_but_not_a_user_with_a_new_password(tmp_path: Path) -> None:
    users = tmp_path / "users"
    store_users(users, {"ann": "old", "bob": "his"})

    async with serving(Settings(sasl_users=users)) as address, connect(address, auth=[("sasl", "ann:old")]) as ann:
        await ann.sync()

        await check_lockout(address, "bob:his", users, {"ann": "new"})

        assert await has_first_connection(ann)


async def test_invalid_file_removes_no_user_but_an_empty_list_does(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    users = tmp_path / "users"
    store_users(users, {"ann": "hers"})

    async with serving(Settings(sasl_users=users)) as address:
        async with connect(address, auth=[("sasl", "ann:hers")]) as ann:
            await ann.sync()
            store(users, b'{"bob": "his", "a')
            await until(lambda: "expected JSON" in caplog.text)
            users.unlink()
            await until(lambda: "No such file" in caplog.text)
            assert await has_first_connection(ann)

        await check_lockout(address, "ann:hers", users, {})


async def test_superuser_is_disconnected_by_a_new_name_but_not_by_a_new_password(tmp_path: Path) -> None:
    digest = tmp_path / "digest"
    users = tmp_path / "users"
    store(digest, digest_of(b"super:old").encode())
    store_users(users, {"bob": "his"})
    settings = Settings(super_digest_file=digest, sasl_users=users)

    async with serving(settings) as address, connect(address, auth=[("digest", "super:old")]) as operator:
        await operator.sync()
        store(digest, digest_of(b"super:new").encode())
        await check_lockout(address, "bob:his", users, {})  # shows when the server has looked at the connections
        assert await has_first_connection(operator)

        store(digest, digest_of(b"root:new").encode())
        await until(lambda: operator.session.connections > 1)
        await operator.create("/closed", acl=[ACL(31, "sasl", "bob")])
        with pytest.raises(NoAuth):
            await operator.get("/closed")


async def test_only_the_clients_of_a_removed_ca_are_disconnected(
    tmp_path_factory: pytest.TempPathFactory, caplog: pytest.LogCaptureFixture
) -> None:
    """Both clients have certificates of intermediate CAs, which the file does not list."""
    kept = Authority(tmp_path_factory.mktemp("kept"))
    removed = Authority(tmp_path_factory.mktemp("removed"))
    ann = kept.client_context(Authority(tmp_path_factory.mktemp("ann"), kept).issue("ann.example"))
    bob = kept.client_context(Authority(tmp_path_factory.mktemp("bob"), removed).issue("bob.example"))
    own = kept.issue(LOOPBACK)
    cas = tmp_path_factory.mktemp("server") / "cas"
    store_cas(cas, kept, removed)

    async with (
        serving(Settings(tls=TlsSettings(ca=cas, cert=own.cert, key=own.key, required=True))) as address,
        connect(address, tls=ann) as staying,
    ):
        with trio.CancelScope() as scope:
            async with connect(address, tls=bob) as leaving:
                await staying.sync()
                await leaving.sync()

                store_cas(cas, kept)

                await until(lambda: "certificate verify failed" in caplog.text)  # the client has tried to come back
                scope.cancel()
        assert await has_first_connection(staying)


async def test_ca_that_is_missing_for_a_moment_disconnects_no_client(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """A file that is written in place is valid after each of its certificates."""
    caplog.set_level("INFO")
    monkeypatch.setattr(revocations, "CA_POLLS", 10_000)
    first = Authority(tmp_path_factory.mktemp("first"))
    second = Authority(tmp_path_factory.mktemp("second"))
    own = first.issue(LOOPBACK)
    cas = tmp_path_factory.mktemp("server") / "cas"
    store_cas(cas, first, second)

    async with (
        serving(Settings(tls=TlsSettings(ca=cas, cert=own.cert, key=own.key, required=True))) as address,
        connect(address, tls=first.client_context(second.issue("ann.example"))) as client,
    ):
        await client.sync()
        store_cas(cas, first)
        await until(lambda: caplog.text.count("were loaded") == 1)
        store_cas(cas, first, second)
        await until(lambda: caplog.text.count("were loaded") == 2)

        assert await has_first_connection(client)


async def test_member_of_a_removed_ca_loses_its_links(
    tmp_path_factory: pytest.TempPathFactory, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    kept = Authority(tmp_path_factory.mktemp("kept"))
    removed = Authority(tmp_path_factory.mktemp("removed"))
    directory = tmp_path_factory.mktemp("members")
    members = {member: Address(LOOPBACK, port) for member, port in enumerate(free_ports(3), 1)}

    def build_settings(member: int, issuer: Authority) -> Settings:
        own = issuer.issue(f"member-{member}.example")
        store_cas(directory / str(member), kept, removed)
        return Settings(id=member, members=members, peer_tls=PeerTls(directory / str(member), own.cert, own.key))

    async with (
        serving(build_settings(1, kept)) as address,
        serving(build_settings(2, kept)) as other_address,
        serving(build_settings(3, removed)),
    ):
        for each in address, other_address:  # founding the cluster needs all three members
            async with connect(each) as client:
                await client.put("/founded", b"")
        await until(lambda: caplog.text.count("linked to member") >= 6)
        caplog.clear()

        for member in 1, 2:
            store_cas(directory / str(member), kept)

        await until(lambda: caplog.text.count("lost the link to member 3") == 2)
        async with connect(address) as client:
            await client.create("/secret")
        assert (caplog.text.count("closing the link"), caplog.text.count("linked to member")) == (2, 0)
