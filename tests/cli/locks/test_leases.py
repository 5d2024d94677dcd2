"""`coord lease` and `coord session`: hold leases, and list, show and end leases and sessions."""

import signal

import anyio.to_thread
import pytest
import trio

import coord
from coord.testing.local.ports import free_ports
from coord_client import connect
from coord_protocol.errors import SessionExpired
from tests.cli.commands import TEST_TIMEOUT, Ended, Shell
from tests.waiting import wait_until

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


def acquire(shell: Shell, owner: str, *options: str, path: str = "/staging") -> Ended:
    """Try to acquire a lease of ten minutes, without waiting."""
    return shell.ask("lease", "acquire", path, "--owner", owner, "--ttl", "10m", "--timeout", "0", *options)


def list_owners(shell: Shell) -> list[str]:
    return [document["owner"] for document in shell.ask("lease", "list", "--json").document]


def test_separate_commands_acquire_renew_and_release_a_lease(shell: Shell) -> None:
    renew = ("lease", "renew", "/staging", "--owner", "run-1", "--ttl", "1h")
    release = ("lease", "release", "/staging", "--owner", "run-1")

    acquired = acquire(shell, "run-1")
    assert (acquired.code, acquired.stderr) == (0, "")
    assert acquire(shell, "run-1") == acquired
    assert shell.ask(*renew) == acquired
    assert shell.ask("lease", "list", "--json").document[0]["ttl_ms"] == 3_600_000

    assert shell.ask(*release) == Ended(0, b"", "")
    assert shell.ask(*release) == Ended(0, b"", "note: 'run-1' has no fixed-time lease on /staging\n")
    assert shell.ask(*renew).code == 75
    assert int(acquire(shell, "run-2").text) > int(acquired.text)
    assert f"{int(acquired.text)} run-1 (lease)" in " ".join(shell.ask("history", "/staging").text.split())


@pytest.mark.parametrize("timeout", ["0", "0.2"])
def test_busy_lock_exits_with_1_and_names_the_owner(shell: Shell, timeout: str) -> None:
    acquire(shell, "run-1")

    other_owner = acquire(shell, "run-2", "--timeout", timeout)
    ordinary_holder = shell.coord("lock", "/staging", "--timeout", timeout, "--", "true")

    for refused in other_owner, ordinary_holder:
        assert (refused.code, refused.text) == (1, "")
        assert "held by 'run-1'" in refused.stderr


@pytest.mark.parametrize(("option", "codes"), [("--shared", [0, 0, 0]), ("--permits=2", [0, 0, 1])])
def test_several_owners_share_a_lock(shell: Shell, option: str, codes: list[int]) -> None:
    assert [acquire(shell, owner, option).code for owner in "abc"] == codes


def test_invalid_options_exit_with_2_and_change_nothing(shell: Shell) -> None:
    for options in ("--owner=", "--ttl=0.5", "--ttl=400d", "--shared --permits=2", "--shared --layout=curator"):
        assert acquire(shell, "run-1", *options.split()).code == 2, options

    assert shell.ask("ls", "/staging").code == 1


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
async def test_interrupted_waiter_leaves_the_queue(shell: Shell, number: signal.Signals) -> None:
    async with connect(shell.servers) as client, client.lock("/staging"):
        _, joined = await client.get_children_and_watch("/staging")
        with shell.start("lease", "acquire", "/staging", "--owner", "run-1", "--ttl", "1h") as waiter:
            with trio.move_on_after(TEST_TIMEOUT):
                await joined.wait()
            waiter.send_signal(number)
            code = await anyio.to_thread.run_sync(waiter.wait, TEST_TIMEOUT)

        assert code in (128 + number, -number)
        assert len(await client.get_children("/staging")) == 1


@pytest.mark.slow
def test_outage_during_the_wait_does_not_look_like_a_busy_lock() -> None:
    with coord.embedded() as server:
        shell = Shell(server.address)
        acquire(shell, "run-1")
        waiter = shell.start("lease", "acquire", "/staging", "--owner", "run-2", "--ttl", "1h", "--timeout", "5")
        wait_until(lambda: len(shell.ask("ls", "/staging").lines) == 2)

    assert waiter.wait(TEST_TIMEOUT) == 3


def test_leases_are_listed_and_shown(shell: Shell) -> None:
    acquire(shell, "nightly")

    (document,) = shell.ask("lease", "list", "--json").document
    listed = shell.ask("lease", "list")
    shown = " ".join(shell.ask("lease", "show", document["id"]).text.split())

    assert (document["kind"], document["path"], document["owner"]) == ("lease", "/staging", "nightly")
    assert 0 < document["remaining_ms"] <= document["ttl_ms"] == 600_000
    assert row_of(listed, int(document["id"], 16))[-3:] == ["1", "/staging", "nightly"]
    assert "path /staging owner nightly" in shown
    assert f"znodes {document['znodes'][0]}" in shown


def test_leases_are_listed_and_revoked_within_the_chroot(shell: Shell) -> None:
    acquire(shell, "inside", path="/shop/staging")
    acquire(shell, "outside")
    shop = Shell(f"{shell.servers}/shop")

    listed = shop.ask("lease", "list", "--json")
    shop.ask("lease", "revoke", "/staging")

    assert [(document["path"], document["owner"]) for document in listed.document] == [("/staging", "inside")]
    assert "leases outside of /shop are left out: 1" in listed.stderr
    assert list_owners(shell) == ["outside"]


async def test_list_with_a_chroot_has_only_paths_that_can_be_typed(shell: Shell) -> None:
    async with connect(shell.servers, name="web") as client:
        await client.create("/shop")
        for path in "/shop/up", "/shopping":
            await client.create(path, ephemeral=True)

        listed = await run(Shell(f"{shell.servers}/shop"), "session", "list", "--json")

    assert [each["znodes"] for each in listed.document if each["name"] == "web"] == [["/up"]]
    assert "znodes outside of /shop are left out: 1" in listed.stderr


async def test_sessions_are_listed_with_name_and_address(shell: Shell) -> None:
    async with connect(shell.servers, name="worker 7") as client:
        await client.create("/session-list", ephemeral=True)

        listed = await run(shell, "session", "list")
        documents = (await run(shell, "session", "list", "--json")).document
        shown = (await run(shell, "session", "show", hex(client.session_id), "--json")).document

        assert row_of(listed, client.session_id)[-4:] == ["1", "worker", "7", "127.0.0.1"]
        assert all(document["kind"] == "session" for document in documents)
        assert (shown["kind"], shown["znodes"]) == ("session", ["/session-list"])


def test_session_is_not_shown_by_a_path(shell: Shell) -> None:
    refused = shell.ask("session", "show", "/staging")

    assert refused.code == 2
    assert "is not an id" in refused.stderr


def test_lease_is_revoked_by_its_id(shell: Shell) -> None:
    acquire(shell, "run-1")
    lease_id = shell.ask("lease", "list", "--json").document[0]["id"]

    assert shell.ask("session", "revoke", lease_id).code == 1
    assert shell.ask("lease", "revoke", lease_id, "--owner", "run-2").code == 2
    assert shell.ask("lease", "revoke", lease_id) == Ended(0, b"", "")
    assert shell.ask("lease", "revoke", lease_id).code == 1


def test_revoking_one_of_several_hidden_leases_needs_its_owner(shell: Shell) -> None:
    for owner in "ab":
        acquire(shell, owner, "--shared", "--auth=digest:ci:secret", "--default-acl=auth::cdrwa")

    refused = shell.ask("lease", "revoke", "/staging")
    revoked = shell.ask("lease", "revoke", "/staging", "--owner", "b")

    assert (refused.code, revoked.code) == (1, 0)
    assert "choose one with --owner: 'a', 'b'" in refused.stderr
    assert list_owners(shell) == ["a"]


def test_lease_is_shown_by_its_path_and_owner(shell: Shell) -> None:
    for owner in "ab":
        acquire(shell, owner, "--shared", path="/shop/staging")
    shop = Shell(f"{shell.servers}/shop")

    shown = shop.ask("lease", "show", "/staging", "--owner", "b", "--json").document

    assert (shown["path"], shown["owner"], len(shown["znodes"])) == ("/staging", "b", 1)
    assert "choose one with --owner" in shop.ask("lease", "show", "/staging").stderr
    assert shop.ask("lease", "show", shown["id"], "--owner", "a").code == 2


@pytest.mark.parametrize("command", ["list", "show /staging", "revoke /staging"])
async def test_command_that_finds_no_fixed_time_lease_points_to_sessions(shell: Shell, command: str) -> None:
    async with connect(shell.servers) as client, client.lock("/staging"):
        ended = await run(shell, "lease", *command.split())

    assert "fixed-time lease" in ended.stderr
    assert "coord session list" in ended.stderr


async def test_revoking_by_path_ends_no_session(shell: Shell) -> None:
    async with connect(shell.servers) as client, client.lock("/staging") as held:
        refused = await run(shell, "lease", "revoke", "/staging")

        assert refused.code == 1
        assert await client.exists(held.znode)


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


def test_lease_command_without_server_exits_with_3() -> None:
    nowhere = Shell(f"127.0.0.1:{free_ports(1)[0]}")

    assert nowhere.coord("lease", "list", "--timeout", "0.3").code == 3
    assert acquire(nowhere, "run-1").code == 3


@pytest.mark.needs("zookeeper")
def test_lease_list_of_zookeeper_exits_with_5(zookeeper_address: str) -> None:
    outcome = Shell(zookeeper_address).coord("lease", "list")

    assert outcome.code == 5
    assert "plain ZooKeeper" in outcome.stderr
