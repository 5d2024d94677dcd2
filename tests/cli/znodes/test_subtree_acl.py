"""`coord acl set --recursive`."""

import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

import pytest

import coord
from coord.core.state.znodes.acl import digest_of
from coord.testing.local.ports import free_ports
from coord_client import ACL, OPEN_ACL_UNSAFE
from coord_client.sync import Client, connect
from tests.cli.commands import Ended, Shell
from tests.passwords import SUPER_DIGEST
from tests.servers import coord_command, serving

pytestmark = [pytest.mark.ci, pytest.mark.e2e]

OLD, NEW, AUDIT = (ACL(31, "digest", digest_of(b"shop:" + password)) for password in (b"old", b"new", b"audit"))
TREE: Final = "/app", "/app/a", "/app/a/b", "/app/c"


@pytest.fixture
def address(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """A server without a socket for operators, for which the path in TMPDIR is too long."""
    long = tmp_path / ("x" * 100)
    long.mkdir()
    monkeypatch.setenv("TMPDIR", str(long))
    monkeypatch.setattr("tempfile.tempdir", None)
    with coord.embedded(super_digest=SUPER_DIGEST) as server:
        yield server.address


@pytest.fixture
def root(address: str) -> Iterator[Client]:
    """The superuser, who has created `TREE` for the identity `OLD`."""
    with connect(address, auth=[("digest", "super:admin")]) as client:
        for path in TREE:
            client.create(path, acl=[OLD])
        yield client


def set_all(address: str, *arguments: ACL | str, user: str = "shop:old", path: str = "/app") -> Ended:
    words = [word if isinstance(word, str) else f"digest:{word.id}:cdrwa" for word in arguments]
    return Shell(address).ask("acl", "set", "-r", path, *words, COORD_AUTH=f"digest:{user}")


def acls(client: Client, *paths: str) -> set[tuple[ACL, ...]]:
    return {tuple(client.get_acl(path)[0]) for path in paths}


def test_password_is_rotated(address: str, root: Client) -> None:
    assert set_all(address, OLD, NEW).lines == ["1"]
    assert acls(root, *TREE) == {(OLD, NEW)}

    assert set_all(address, "auth::cdrwa", user="shop:new").code == 0
    assert acls(root, *TREE) == {(NEW,)}


def test_descendants_get_the_inherited_acl_in_a_chroot(shell: Shell) -> None:
    shell.ask("put", "-p", "/a/b", "value")

    assert shell.ask("acl", "set", "-r", "/", "ip:127.0.0.1:cra", "world:anyone:r").code == 0

    assert shell.ask("acl", "get", "/").lines == ["ip:127.0.0.1:cra", "world:anyone:r"]
    assert shell.ask("acl", "get", "/a/b").lines == ["ip:127.0.0.1:cdrwa", "world:anyone:r"]


def test_other_acls_are_listed_and_nothing_changes(address: str, root: Client) -> None:
    root.create("/app/a/open", acl=OPEN_ACL_UNSAFE)
    root.create("/app/hidden", acl=[AUDIT])

    ended = set_all(address, OLD, NEW)

    assert (ended.code, ended.stderr.splitlines()[:-1]) == (1, ["/app/a/open", "/app/hidden"])
    assert acls(root, *TREE) == {(OLD,)}


def test_keep_spares_other_acls_and_their_heirs(address: str, root: Client) -> None:
    root.set_acl("/app/a", [OLD, AUDIT])  # /app/a/b has inherited from /app before
    root.create("/app/hidden", acl=[AUDIT])
    root.create("/app/private", acl=[OLD._replace(perms=15)])
    root.create("/app/private/key", acl=[OLD])

    assert set_all(address, OLD, NEW, "--others=keep").code == 0

    assert acls(root, "/app", "/app/a/b", "/app/c") == {(OLD, NEW)}
    assert acls(root, "/app/a", "/app/hidden", "/app/private/key") == {(OLD, AUDIT), (AUDIT,), (OLD,)}


@pytest.mark.parametrize("permissions", [0, 1])
def test_replace_changes_all_znodes_or_none(address: str, root: Client, permissions: int) -> None:
    root.create("/app/a/b/theirs", acl=[AUDIT, OLD._replace(perms=permissions)])

    assert set_all(address, OLD, NEW, "--others=replace").code == 4
    assert acls(root, *TREE) == {(OLD,)}

    assert set_all(address, OLD, NEW, "--others=replace", user="super:admin").code == 0
    assert acls(root, *TREE, "/app/a/b/theirs") == {(OLD, NEW)}


def test_version_is_checked_before_any_change(address: str, root: Client) -> None:
    root.set_acl("/app", [OLD])

    assert set_all(address, OLD, NEW, "--version=0").code == 1
    assert acls(root, *TREE) == {(OLD,)}

    assert set_all(address, OLD, NEW, "--version=1").lines == ["2"]
    assert acls(root, *TREE) == {(OLD, NEW)}


def test_user_cannot_lock_itself_out_halfway(address: str, root: Client) -> None:
    assert set_all(address, NEW).code == 4
    assert acls(root, *TREE) == {(OLD,)}


def test_operator_on_servers_machine_removes_its_own_identity(tmp_path: Path) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    command = [sys.executable, "-m", "coord", "serve", "--client", address, "--data", str(tmp_path / "data")]
    auth = [("digest", "shop:old"), ("digest", "shop:new")]
    with serving(command, address, tmp_path), connect(address, auth=auth) as client:
        for path in TREE:
            client.create(path, acl=[OLD])

        assert set_all(address, NEW, "--version=0").lines == ["1"]

        assert acls(client, *TREE) == {(NEW,)}


def test_operator_on_servers_machine_changes_znodes_whose_hashes_it_cannot_see(tmp_path: Path) -> None:
    """Without operator rights, the command can read these ACLs, but cannot recognize them."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    public = ACL(1, "world", "anyone")
    auth = [("digest", "shop:old"), ("digest", "shop:new")]
    with serving(coord_command(address, tmp_path), address, tmp_path), connect(address, auth=auth) as client:
        for path in TREE:
            client.create(path, acl=[OLD, public])

        assert set_all(address, NEW, "world:anyone:r", user="stranger:pw").code == 0

        assert acls(client, *TREE) == {(NEW, public)}


def test_run_that_a_quota_stops_halfway_can_be_repeated(address: str, root: Client) -> None:
    paths = [root.create(f"/app/c/{number}", acl=[OLD]) for number in range(100)]
    entries = OLD, *(f"sasl:user{number}:r" for number in range(80))
    Shell(address).ask("quota", "set", "/app", "--max-bytes=1", COORD_AUTH="digest:super:admin")

    assert set_all(address, *entries).code == 1
    assert {len(acl) for acl in acls(root, *paths)} == {1, 81}
    assert acls(root, "/app") == {(OLD,)}

    Shell(address).ask("quota", "set", "/app", "--max-bytes=9MB", COORD_AUTH="digest:super:admin")
    assert set_all(address, *entries).code == 0
    assert {len(acl) for acl in acls(root, *paths, *TREE)} == {81}


def test_znodes_that_come_and_go_during_the_run_get_the_new_acl(address: str, root: Client) -> None:
    root.queue("/app/jobs").put_all([b""] * 500)
    created: list[str] = []

    with ThreadPoolExecutor() as pool:
        run = pool.submit(set_all, address, OLD, NEW)
        while not run.done():
            root.delete(root.create("/app/brief"))
            created.append(root.create(f"/app/{len(created)}"))

    assert run.result().code == 0
    assert acls(root, *created) == {(OLD, NEW)}


def test_crdt_znodes_get_the_new_acl(address: str, root: Client) -> None:
    root.create("/app/names")
    Shell(address).ask("policy", "set", "/app/names", "kind=crdt", "type=register", COORD_AUTH="digest:super:admin")
    root.put("/app/names/first", b"ann")

    assert set_all(address, OLD, NEW, path="/app/names").code == 0

    assert acls(root, "/app/names/first") == {(OLD, NEW)}


def test_note_appears_only_if_children_keep_their_acls(shell: Shell) -> None:
    shell.ask("put", "-p", "/a/b", "value")

    assert "--recursive" in shell.ask("acl", "set", "/a", "world:anyone:cdrwa").stderr
    assert shell.ask("acl", "set", "/a/b", "world:anyone:cdrwa").stderr == ""


@pytest.mark.parametrize("arguments", ["-r /", "-r /zookeeper/quota", "--others=keep /app"])
def test_options_without_meaning_are_refused(address: str, arguments: str) -> None:
    assert Shell(address).ask("acl", "set", *arguments.split(), "world:anyone:cdrwa").code == 2
