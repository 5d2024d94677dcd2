"""A loaded subtree works as its original did, or the load is refused before it changes anything."""

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count, product
from threading import Event
from typing import Any, Final

import pytest
from kazoo.client import KazooClient

import coord
from coord.admin import Admin
from coord.admin.history import scanning
from coord.core.state.znodes.acl import MAX_ID_LENGTH, digest_of
from coord_client import ACL, LockLost, Set
from coord_client.sync import Client, connect
from coord_protocol.errors import NoAuth
from coord_protocol.frames import MAX_FRAME_BYTES
from coord_protocol.policies import DataType
from coord_protocol.records import MAX_ACL_ENTRIES
from examples.replicated_bank import Account, transfer
from tests.cli.commands import TEST_TIMEOUT, Ended, Shell
from tests.operating import operate
from tests.waiting import wait_until

pytestmark = [pytest.mark.ci, pytest.mark.e2e]

SUPERUSER: Final = "digest:super:pw"

on_coord: Final = pytest.mark.parametrize("shell", ["coord"], indirect=True)


def copy(shell: Shell, *options: str) -> Ended:
    exported = shell.ask("export", "/old", COORD_AUTH=SUPERUSER)
    assert exported.code == 0, exported.stderr
    return shell.ask("import", "-", "/new", *options, stdin=exported.stdout, COORD_AUTH=SUPERUSER)


def wait_until_merged(shell: Shell) -> None:
    """Wait until the log has all writes to CRDT subtrees, because an export may lack an unmerged write."""

    def count_unmerged() -> int:
        (server,) = json.loads(shell.ask("status", "--json").stdout)["servers"]
        return int(server["status"]["unmerged"])

    wait_until(lambda: count_unmerged() == 0)


@contextmanager
def kazoo_client(shell: Shell) -> Iterator[KazooClient]:
    kazoo = KazooClient(shell.servers)
    kazoo.start()
    try:
        yield kazoo
    finally:
        kazoo.stop()
        kazoo.close()


@pytest.mark.parametrize("taken", [0, 3, 5])
def test_queue_of_kazoo_keeps_its_order_or_is_refused(shell: Shell, taken: int, request: pytest.FixtureRequest) -> None:
    items = [b"%d" % number for number in range(7)]
    with kazoo_client(shell) as kazoo:
        old, new = kazoo.Queue("/old"), kazoo.Queue("/new")
        for item in items[:5]:
            old.put(item)
        for _ in range(taken):
            old.get()

        loaded = copy(shell)

        if taken == 3 and request.node.callspec.params["shell"] != "coord":
            assert (loaded.code, kazoo.exists("/new")) == (1, None)
            return
        for item in items[5:]:
            new.put(item)
        assert list(iter(new.get, None)) == items[taken:]


def test_null_and_empty_data_stay_different(shell: Shell) -> None:
    with kazoo_client(shell) as kazoo:
        for path, data in {"/old": None, "/old/null": None, "/old/empty": b"", "/new": b""}.items():
            kazoo.create(path, data)

        copy(shell)

        assert [kazoo.get(path)[0] for path in ("/new", "/new/null", "/new/empty")] == [None, None, b""]


def test_names_that_end_with_times_need_no_counter(shell: Shell, client: Client) -> None:
    client.create("/old/at-1795592827206", make_parents=True)
    assert shell.ask("export", "/old").document["znodes"]["/"] == {"data": ""}


@on_coord
@pytest.mark.parametrize("start", [2**30 + 5, 2**31 - 1, 2**32 + 5])
def test_high_sequence_numbers_continue(shell: Shell, client: Client, start: int) -> None:
    file = {"path": "/old", "znodes": {"/": {"data": "", "next_sequence": start}}}
    shell.ask("import", "-", stdin=json.dumps(file).encode())
    last = int(client.create("/old/", sequence=True)[-10:])

    copy(shell)

    assert client.create("/new/", sequence=True) == f"/new/{last + 1}"


@on_coord
def test_load_replaces_the_items_of_another_queue_only_with_prune(shell: Shell, client: Client) -> None:
    client.queue("/old").put(b"old")
    client.queue("/new").put(b"new")

    assert (copy(shell).code, copy(shell, "--prune").code) == (1, 0)
    with client.queue("/new").take(timeout=0) as item:
        assert item.value == b"old"


@on_coord
def test_held_items_are_free_in_a_copy_and_can_be_removed(shell: Shell, client: Client) -> None:
    old, new = client.queue("/old", max_attempts=1), client.queue("/new")
    old.put_all([b"dead", b"held"])
    with pytest.raises(ValueError, match="broken"), old.take():
        raise ValueError("broken")

    with pytest.raises(LockLost), old.take():  # noqa: PT012
        assert copy(shell).code == 0
        assert shell.ask("rm", "-r", "--yes", "/old").code == 0

    assert client.exists("/old") is None
    new.put(b"later")
    assert new.requeue_dead_letters() == 1
    taken = []
    for _ in range(new.size()):
        with new.take(timeout=0) as item:
            taken.append((item.value, item.attempt, item.last_error))
    assert taken == [(b"held", 1, None), (b"later", 1, None), (b"dead", 1, "ValueError: broken")]


@on_coord
def test_live_import_gives_dead_letters_names_that_no_item_gets(shell: Shell, client: Client) -> None:
    old, new = client.queue("/old", max_attempts=1), client.queue("/new")
    old.put_all([b"dead", b"waiting"])
    with pytest.raises(ValueError, match="broken"), old.take():
        raise ValueError("broken")
    new.put(b"first")

    assert copy(shell, "--live").code == 0

    new.put(b"later")
    assert new.requeue_dead_letters() == 1
    assert new.size() == 4


def test_interrupted_load_of_a_queue_continues(coord_address: str) -> None:
    shell = Shell(coord_address)
    with connect(coord_address) as client:
        paths = [client.create("/old/", b"x" * 300_000, sequence=True, make_parents=True) for _ in range(4)]
        client.delete(paths[0])
        client.create("/new")
        shell.ask("quota", "set", "/new", "--max-bytes", "400000")
        assert copy(shell).code != 0
        shell.ask("quota", "clear", "/new")

        assert copy(shell).code == 0

        assert copy(shell, "--json").document == []
        assert client.create("/new/", sequence=True) == "/new/0000000004"


@on_coord
def test_export_shows_one_moment_of_a_busy_queue(shell: Shell, client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    client.create("/old/", sequence=True, make_parents=True)
    get, before = scanning._get, shell.ask("export", "/old").document

    async def write_and_get(reader: Any, *arguments: Any, **options: Any) -> Any:
        await reader.create("/old/", sequence=True)
        await reader.delete(f"/old/{min(await reader.get_children('/old'))}")
        return await get(reader, *arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(scanning, "_get", write_and_get)
        busy = shell.ask("export", "/old")

    assert busy.document == before


def test_export_never_shows_half_a_transaction(shell: Shell, client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    client.create("/old/child", make_parents=True)
    get, numbers = scanning._get, count()

    async def write_and_get(reader: Any, *arguments: Any, **options: Any) -> Any:
        if (number := next(numbers)) < 4:
            await reader.transaction(Set("/old", b"%d" % number), Set("/old/child", b"%d" % number))
        return await get(reader, *arguments, **options)

    monkeypatch.setattr(scanning, "_get", write_and_get)
    znodes = shell.ask("export", "/old").document["znodes"]

    assert znodes["/"] == znodes["/child"]


def test_superuser_copies_odd_acls_and_the_largest_data() -> None:
    acls = {
        "a": (ACL(1, "digest", "bob:x"),),
        "b": (ACL(0, "digest", "bob:word:"), ACL(-7, "world", "anyone"), ACL(1, "x509", "")),
        "c": tuple(ACL(1, "digest", f"{each}:\n".ljust(MAX_ID_LENGTH, "x")) for each in range(MAX_ACL_ENTRIES)),
    }
    largest = b"x" * (MAX_FRAME_BYTES - 20 - len("/old/c"))
    with (
        coord.embedded(super_digest=digest_of(b"super:pw")) as server,
        connect(server.address, auth=[("digest", "super:pw")]) as client,
    ):
        shell = Shell(server.address)
        for name, acl in acls.items():
            client.create(f"/old/{name}", acl=acl, make_parents=True)
        client.set("/old/c", largest)

        assert copy(shell).code == 0
        exported = shell.ask("export", "/old", COORD_AUTH=SUPERUSER)
        refused = shell.ask("import", "-", "/longer/path", stdin=exported.stdout, COORD_AUTH=SUPERUSER)

        assert {name: client.get_acl(f"/new/{name}")[0] for name in acls} == acls
        assert client.get("/new/c").data == largest
        assert refused.code != 0
        assert client.exists("/longer") is None


@on_coord
def test_crdt_subtrees_continue_in_their_copy(shell: Shell, client: Client) -> None:
    for root, type_ in product(("/old", "/new"), DataType):
        operate(client, Admin.set_policy, f"{root}/{type_}", f"kind=crdt type={type_}")
    client.crdt.counter("/old/counter/home").add(7)
    client.crdt.counter("/old/counter/shop").add(-2)
    client.crdt.counter("/new/counter/home").add(100)
    client.crdt.max_register("/old/max/frost").write(-5)
    client.crdt.register("/old/register/motd").write("hello")
    client.crdt.grow_only_set("/old/set/hosts").add("web-0000000001")
    wait_until_merged(shell)

    assert copy(shell).code == 0

    assert copy(shell).text == ""
    wait_until_merged(shell)
    whole = shell.ask("export", "/").stdout
    client.crdt.counter("/new/counter/home").add(5)
    assert shell.ask("import", "-", stdin=whole).text == "change /new/counter/home\n"
    assert [client.crdt.counter(f"/new/counter/{page}").add(1) for page in ("home", "shop")] == [8, -1]
    assert client.crdt.max_register("/new/max/frost").value() == -5
    assert client.crdt.register("/new/register/motd").read().texts == ("hello",)
    assert client.crdt.grow_only_set("/new/set/hosts").elements() == {"web-0000000001"}


@on_coord
@pytest.mark.parametrize(
    ("type_", "data", "acl", "options"),
    [
        ("counter", b"many", None, ()),
        ("max", b"4", None, ()),
        ("register", b"one\ntwo", None, ()),
        ("set", b"data", None, ()),
        ("counter", b"2", [ACL(1, "world", "anyone")], ()),
        ("counter", b"2", None, ("--prune",)),
    ],
)
def test_load_that_a_crdt_subtree_cannot_take_changes_nothing(
    shell: Shell, client: Client, type_: str, data: bytes, acl: list[ACL] | None, options: tuple[str, ...]
) -> None:
    operate(client, Admin.set_policy, "/new/z", f"kind=crdt type={type_}")
    client.create("/new/z/hits" if type_ == "max" else "/new/z/other", b"5" if type_ == "max" else b"")
    client.create("/old/a", make_parents=True)
    client.create("/old/z")
    client.create("/old/z/hits", data, acl=acl)

    assert copy(shell, "--dry-run", *options).code == copy(shell, *options).code == 1
    assert client.exists("/new/a") is None


@on_coord
@pytest.mark.parametrize(
    ("stored", "in_file", "code"),
    [("world:anyone:cdrwa", None, 1), ("auth::cdrwa", None, 0), ("auth::cdrwa", ["world:anyone:cdrw"], 1)],
)
def test_load_gives_new_crdt_znodes_the_default_acl_or_changes_nothing(
    shell: Shell, client: Client, stored: str, in_file: list[str] | None, code: int
) -> None:
    operate(client, Admin.set_policy, "/new/z", "kind=crdt type=set")
    assert shell.ask("acl", "set", "/new/z", stored, COORD_AUTH="digest:ann:pw").code == 0
    document = json.loads(shell.ask("export", "/new", "--no-acls", COORD_AUTH="digest:ann:pw").stdout)
    document["znodes"] |= {path: {"data": ""} for path in ("/a", "/z/b", "/z/b/c")}
    document["znodes"]["/z"]["acl"] = in_file

    ended = shell.ask(
        "import", "-", "--default-acl", "auth::cdrwa", stdin=json.dumps(document).encode(), COORD_AUTH="digest:ann:pw"
    )

    assert ended.code == code, ended.stderr
    assert sorted(client.get_children("/new", in_pages=True)) == (["z"] if code else ["a", "z"])
    if not code:
        with pytest.raises(NoAuth):
            client.get("/new/z/b/c")


@on_coord
def test_busy_replicated_state_is_copied_to_a_path_that_a_replica_has_opened(shell: Shell, client: Client) -> None:
    stop = Event()

    def pay() -> None:
        while not stop.is_set():
            old.update(lambda draft: transfer(draft, "ann", f"payee {len(draft) % 100}", 1))

    with (
        client.replicated("/old", Account) as old,
        client.replicated("/new", Account) as new,
        ThreadPoolExecutor() as pool,
    ):
        old.set("ann", Account(1_000_000))
        writer = pool.submit(pay)
        try:
            old.wait(lambda accounts: len(accounts) > 50, timeout=TEST_TIMEOUT)
            loaded = copy(shell)
        finally:
            stop.set()
        writer.result()

        assert loaded.code == 0, loaded.stderr
        new.update(lambda draft: transfer(draft, "ann", "bob", 1))
        assert len(new) > 50
        assert sum(account.balance for account in new.values()) == 1_000_000


@on_coord
def test_replicated_records_are_read_and_restored_by_ordinary_commands(shell: Shell, client: Client) -> None:
    with client.replicated("/bank", Account) as accounts:
        accounts.set("ann", Account(5))
        before = client.get("/bank/ann").stat.mzxid
        accounts.update(lambda draft: transfer(draft, "ann", "bob", 2))

        assert json.loads(shell.ask("get", "/bank/ann").stdout) == {"balance": 3}
        assert '+{"balance":2}' in shell.ask("history", "/bank/bob").text
        exported = shell.ask("export", "/bank", "--at", str(before))
        assert shell.ask("import", "-", "--prune", stdin=exported.stdout).code == 0

        accounts.sync()
        assert dict(accounts.items()) == {"ann": Account(5)}
