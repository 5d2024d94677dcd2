"""Commands that create znodes leave them as protected as their owner has asked."""

from collections.abc import Iterator
from typing import Any, Final

import pytest
from kazoo import exceptions as kazoo_errors
from kazoo.client import KazooClient
from kazoo.security import make_acl

import coord
from coord_client import NoAuth
from coord_client.sync import connect
from tests.cli.commands import Shell

pytestmark = [pytest.mark.ci, pytest.mark.e2e]

ANN: Final[dict[str, Any]] = {"COORD_AUTH": "digest:ann:pw"}


@pytest.fixture
def own_shell() -> Iterator[Shell]:
    with coord.embedded() as server:
        yield Shell(server.address)


def run(shell: Shell, command: str, stdin: bytes = b"") -> bytes:
    ended = shell.ask(*command.split(), stdin=stdin, **ANN)
    assert ended.code == 0, ended.stderr
    return ended.stdout


def is_public(shell: Shell, path: str) -> bool:
    return shell.ask("get", path).code == 0


@pytest.mark.parametrize("chroot", ["", "/missing/chroot"])
@pytest.mark.parametrize("acl", ["auth::cdrwa", "auth::r", "world:anyone:r"])
def test_stranger_cannot_replace_a_value_through_new_parents_but_can_add_siblings(
    own_shell: Shell, chroot: str, acl: str
) -> None:
    shell = Shell(own_shell.servers + chroot)
    run(shell, f"put -p /a/b/c value --acl {acl}")

    with connect(shell.servers) as stranger:
        with pytest.raises(NoAuth):
            stranger.delete("/a/b/c")
        with pytest.raises(NoAuth):
            stranger.set_acl("/a/b", stranger.default_acl)
        stranger.create("/a/b/sibling")
    run(shell, "rm -r -y /a")


def test_user_of_a_protected_ancestor_cannot_replace_a_value_through_new_parents(own_shell: Shell) -> None:
    bob = own_shell.ask("acl", "digest", "bob", stdin=b"pw").lines[0]
    run(own_shell, f"put /team --if-absent --acl auth::c --acl digest:{bob}:c")

    run(own_shell, "put -p /team/ann/iban value --acl auth::cdrwa")

    with connect(own_shell.servers, auth=[("digest", "bob:pw")]) as client, pytest.raises(NoAuth):
        client.delete("/team/ann/iban")
    assert not is_public(own_shell, "/team/ann")


def test_writer_of_one_value_gets_no_access_to_its_later_siblings(own_shell: Shell) -> None:
    bob = own_shell.ask("acl", "digest", "bob", stdin=b"pw").lines[0]
    run(own_shell, "put /team --if-absent --acl auth::cdrwa")

    run(own_shell, f"put -p /team/notes/shared value --acl auth::cdrwa --acl digest:{bob}:rw")
    run(own_shell, "put /team/notes/private value")

    with connect(own_shell.servers, auth=[("digest", "bob:pw")]) as client:
        client.set("/team/notes/shared", b"new")
        with pytest.raises(NoAuth):
            client.get("/team/notes/private")


def test_import_keeps_open_children_open_and_lets_a_file_without_acls_inherit(own_shell: Shell) -> None:
    run(own_shell, "put /shop --if-absent --acl auth::cdrwa")
    run(own_shell, "put /shop/hours 9-17 --acl world:anyone:cdrwa")
    run(own_shell, "put /shop/hours/sunday closed")
    exported = run(own_shell, "export /shop")

    run(own_shell, "import - /copy", exported)
    run(own_shell, "import - /shop/copy --no-acls", exported)

    assert [is_public(own_shell, f"/copy{path}") for path in ("", "/hours", "/hours/sunday")] == [False, True, True]
    assert not is_public(own_shell, "/shop/copy/hours/sunday")


def test_stranger_cannot_replace_an_imported_value_through_new_parents(own_shell: Shell) -> None:
    run(own_shell, "put /iban value --acl auth::cdrwa")

    run(own_shell, "import - /payroll/iban", run(own_shell, "export /iban"))

    with connect(own_shell.servers) as stranger, pytest.raises(NoAuth):
        stranger.delete("/payroll/iban")


@pytest.mark.parametrize("policy", ["kind=chain", "kind=crdt type=register"])
def test_subtree_with_a_policy_below_a_protected_parent_is_protected(own_shell: Shell, policy: str) -> None:
    run(own_shell, "put /a --if-absent --acl auth::cdrwa")
    run(own_shell, f"policy set /a/subtree {policy}")

    run(own_shell, "put /a/subtree/x 1")
    for value in "12":
        run(own_shell, f"put /a/subtree/y {value} --acl auth::cdrwa")

    assert not any(is_public(own_shell, f"/a/subtree{path}") for path in ("", "/x", "/y"))


def test_zookeeper_client_sees_no_inheritance(own_shell: Shell) -> None:
    run(own_shell, "put /a --if-absent --acl auth::cdrwa")
    kazoo = KazooClient(own_shell.servers, auth_data=[("digest", "ann:pw")])
    kazoo.start()
    try:
        kazoo.create("/a/open")
        with pytest.raises(kazoo_errors.InvalidACLError):
            kazoo.create("/a/b", acl=[make_acl("inheritance", "", all=True)])
    finally:
        kazoo.stop()
        kazoo.close()

    assert is_public(own_shell, "/a/open")
