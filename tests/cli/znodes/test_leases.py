"""`coord lease` and `coord session`: list, show and end them."""

import anyio.to_thread
import pytest
import trio

from coord.testing.local.ports import free_ports
from coord_client import connect
from coord_protocol.errors import LockLost, SessionExpired
from tests.cli.commands import Ended, Shell

pytestmark = [pytest.mark.ci, pytest.mark.e2e]


@pytest.fixture
def shell(coord_address: str) -> Shell:
    return Shell(coord_address)


async def run(shell: Shell, *arguments: str) -> Ended:
    """Run a command while this test's own client stays connected."""
    return await anyio.to_thread.run_sync(lambda: shell.coord(*arguments))


def row_of(ended: Ended, lease_id: int) -> list[str]:
    """The cells of the row with this id."""
    (line,) = [line for line in ended.lines if line.split()[:1] == [hex(lease_id)]]
    return line.split()


async def test_leases_are_listed_and_shown(shell: Shell) -> None:
    async with connect(shell.servers) as client, client.lease(30.0, name="nightly", meta=b"db7\x1b[2J") as lease:
        await lease.create("/lease-list/owner", make_parents=True)

        listed = await run(shell, "lease", "list")
        documents = (await run(shell, "lease", "list", "--json")).document
        shown = await run(shell, "lease", "show", str(lease.id))
        document = (await run(shell, "lease", "show", hex(lease.id), "--json")).document

    row = row_of(listed, lease.id)
    assert (row[1:3], row[4:]) == (["30.0", "s"], ["s", "1", "nightly"])
    assert [one["name"] for one in documents if one["id"] == hex(lease.id)] == ["nightly"]
    assert document["remaining_ms"] <= document["ttl_ms"] == 30_000
    assert (document["kind"], document["znodes"], document["address"]) == ("lease", ["/lease-list/owner"], "")
    assert document["meta"] == {"data": "db7\x1b[2J", "encoding": "utf-8"}
    assert "znodes /lease-list/owner" in " ".join(shown.text.split())
    assert r"meta db7\x1b[2J" in " ".join(shown.text.split()), "what others wrote does not steer the terminal"


@pytest.mark.parametrize("kind", ["lease", "session"])
async def test_list_with_a_chroot_has_only_paths_that_can_be_typed(shell: Shell, kind: str) -> None:
    async with connect(shell.servers, name="web") as client, client.lease(30.0, name="web") as lease:
        await client.create("/shop")
        for path in "/shop/up", "/shopping":
            await (lease.create(path) if kind == "lease" else client.create(path, ephemeral=True))

        listed = await run(Shell(f"{shell.servers}/shop"), kind, "list", "--json")

    assert [each["znodes"] for each in listed.document if each["name"] == "web"] == [["/up"]]
    assert "znodes outside of /shop are left out: 1" in listed.stderr


async def test_sessions_are_listed_with_name_and_address(shell: Shell) -> None:
    async with connect(shell.servers, name="worker 7") as client:
        await client.create("/session-list", ephemeral=True)

        listed = await run(shell, "session", "list")
        documents = (await run(shell, "session", "list", "--json")).document
        shown = (await run(shell, "lease", "show", hex(client.session_id), "--json")).document

        assert row_of(listed, client.session_id)[-4:] == ["1", "worker", "7", "127.0.0.1"]
        assert all(document["kind"] == "session" for document in documents)
        assert (shown["kind"], shown["znodes"]) == ("session", ["/session-list"])


async def test_holder_loses_revoked_lease(shell: Shell) -> None:
    async with connect(shell.servers) as client:

        async def hold() -> None:
            async with client.lease(3.0) as lease:
                assert (await run(shell, "session", "revoke", hex(lease.id))).code == 1
                revoked = await run(shell, "lease", "revoke", hex(lease.id))
                assert (revoked.code, revoked.text, revoked.stderr) == (0, "", "")
                assert (await run(shell, "lease", "revoke", hex(lease.id))).code == 1
                await trio.sleep(600)

        with trio.fail_after(20), pytest.raises(LockLost):
            await hold()


async def test_client_of_closed_session_gets_session_expired(shell: Shell) -> None:
    async with connect(shell.servers) as client:
        session = hex(client.session_id)
        _, change = await client.exists_and_watch("/never")

        mistaken = await run(shell, "lease", "revoke", session)
        closed = await run(shell, "session", "revoke", session)

        assert mistaken.code == 1
        assert f"use coord session revoke {session}" in mistaken.stderr
        assert closed.code == 0
        with trio.fail_after(20), pytest.raises(SessionExpired):
            await change.wait()
        assert (await run(shell, "session", "revoke", session)).code == 1


def test_missing_and_invalid_ids_are_refused(shell: Shell) -> None:
    for arguments in (("lease", "show"), ("lease", "revoke"), ("session", "revoke")):
        missing = shell.coord(*arguments, "2147483647")
        assert (missing.code, missing.stdout) == (1, b"")
        assert missing.stderr == "Error: 0x7fffffff: no such lease or session\n"
    for text in ("nightly", "0x", "0", hex(-1 << 63), hex(1 << 63)):
        refused = shell.coord("lease", "revoke", "--", text)
        assert refused.code == 2
        assert "is not an id" in refused.stderr


def test_lease_list_without_server_exits_with_3() -> None:
    nowhere = Shell(f"127.0.0.1:{free_ports(1)[0]}")

    assert nowhere.coord("lease", "list", "--timeout", "0.3").code == 3


@pytest.mark.needs("zookeeper")
def test_lease_list_of_zookeeper_exits_with_5(zookeeper_address: str) -> None:
    outcome = Shell(zookeeper_address).coord("lease", "list")

    assert outcome.code == 5
    assert "plain ZooKeeper" in outcome.stderr
