"""Commands for operators: authorization."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

import coord
import coord_client
from coord.admin.operators import as_operator
from coord.testing.local.ports import free_ports
from coord_client import CREATOR_ALL_ACL, Client, NoAuth
from coord_client.sync import connect
from tests.cli.commands import Shell
from tests.passwords import SUPER_DIGEST
from tests.servers import serving

pytestmark = pytest.mark.e2e


@contextmanager
def commands(directory: Path, *options: str) -> Iterator[tuple[Shell, dict[tuple[str, ...], int]]]:
    """A server with these options, and operator commands with their expected exit codes."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    options = ("--client", address, "--data", str(directory / "data"), *options)
    with serving([sys.executable, "-m", "coord", "serve", *options], address, directory), connect(address) as client:
        yield (
            Shell(address),
            {
                ("admin", "snapshot"): 0,
                ("backup", str(directory / "backup")): 0,
                ("member", "remove", "1"): 1,  # the last voter cannot be removed
                ("session", "revoke", hex(client.session_id)): 0,
            },
        )


@pytest.mark.ci
def test_operator_on_servers_machine_needs_no_password(tmp_path: Path) -> None:
    with commands(tmp_path) as (shell, expected):
        assert {command: shell.ask(*command).code for command in expected} == expected


@pytest.mark.ci
def test_operator_backs_up_a_closed_cluster_and_the_restored_one_is_closed(tmp_path: Path) -> None:
    """The command reads the policies, to warn of subtrees that the backup lacks."""
    backup, restored = str(tmp_path / "backup"), tmp_path / "restored"
    with commands(tmp_path, "--closed-root") as (shell, _):
        assert shell.ask("policy", "set", "/app", "reads=linearizable").code == 0

        assert shell.ask("backup", backup).code == 0

    assert shell.ask("restore", backup, "--data", str(restored / "data")).code == 0
    with commands(restored) as (shell, _):
        assert "the root and the system znodes are closed" in shell.ask("doctor").text


@pytest.mark.ci
def test_operator_without_socket_needs_super_password(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The server has no socket for operators here, because the path in TMPDIR is too long for one."""
    long = tmp_path / ("x" * 100)
    long.mkdir()
    monkeypatch.setenv("TMPDIR", str(long))
    digest = tmp_path / "super"
    digest.write_text(f"{SUPER_DIGEST}\n")
    with commands(tmp_path, "--super-digest-file", str(digest)) as (shell, expected):
        for command in expected:
            refused = shell.ask(*command)
            assert refused.code == 4
            assert "only for operators: run it on the server's machine as the server's user" in refused.stderr
            guessed = shell.ask(*command, COORD_AUTH="digest:super:guess")
            assert guessed.code == 4
            assert "the password is wrong" in guessed.stderr
        shell.ask("put", "--if-absent", "/theirs", "--acl", "world:anyone:r")
        assert shell.ask("acl", "set", "/theirs", "world:anyone:cdrwa").code == 4
        assert "requires ADMIN permission" in shell.ask("quota", "set", "/theirs", "--max-znodes=1").stderr
        proved = {command: shell.ask(*command, COORD_AUTH="digest:super:admin").code for command in expected}
        assert proved == expected
    log = (tmp_path / "log").read_text()
    assert "no socket for operators: AF_UNIX path too long" in log
    assert f"{digest} holds a secret, and all users can read it" in log


def test_super_digest_is_not_accepted_on_command_line() -> None:
    """Messages do not show it, either."""
    shell = Shell("")
    gone = shell.ask("serve", "--super-digest", SUPER_DIGEST)
    in_environment = shell.ask("serve", COORD_SUPER_DIGEST="root:secret")

    assert gone.code == 2
    assert "--super-digest-file" in gone.stderr
    assert SUPER_DIGEST not in gone.stderr
    assert in_environment.stderr == "Error: super_digest: expected NAME:BASE64, as `coord acl digest NAME` prints it\n"


@pytest.mark.ci
def test_operator_repairs_any_acl_without_a_password() -> None:
    with coord.embedded() as server, connect(server.address, auth=[("digest", "evil:pw")]) as evil:
        evil.create("/tenant")
        for path in ("/zookeeper/quota", "/zookeeper", "/tenant", "/"):
            evil.set_acl(path, CREATOR_ALL_ACL)
        shell = Shell(server.address)

        assert shell.ask("ls", "/").code == 4
        assert shell.ask("acl", "get", "/").text.startswith("digest:evil:")
        assert shell.ask("quota", "set", "/tenant", "--max-znodes", "5").code == 0
        assert shell.ask("acl", "set", "/", "auth::cdrwa", COORD_AUTH="digest:ann:pw").code == 0
        assert shell.ask("ls", "/", COORD_AUTH="digest:ann:pw").code == 0
        with pytest.raises(NoAuth):
            evil.get_children("/")


@pytest.mark.ci
def test_put_gives_the_default_acl_to_the_parents() -> None:
    """With the znode's read-only ACL, the new parent would refuse the znode."""
    with coord.embedded() as server:
        shell = Shell(server.address)

        assert shell.ask("put", "-p", "/a/b", "x", "--acl", "world:anyone:r").code == 0

        assert [shell.ask("acl", "get", path).lines[0] for path in ("/a", "/a/b")] == [
            "world:anyone:cdrwa",
            "world:anyone:r",
        ]


@pytest.mark.ci
def test_default_acl_protects_the_znodes_that_commands_create() -> None:
    ann: dict[str, Any] = {"COORD_AUTH": "digest:ann:pw", "COORD_DEFAULT_ACL": "auth::cdrwa"}
    with coord.embedded() as server, connect(server.address) as stranger:
        shell = Shell(server.address)
        for command in "put -p /create/a --if-absent", "put -p /put/a x", "put /open x --acl world:anyone:cdrwa":
            assert shell.ask(*command.split(), **ann).code == 0
        # The znode of a lock is a container, which may be deleted after the release.
        show_acl = (sys.executable, "-m", "coord", "acl", "get")
        for command in "lock /held/a", "elect /held/b --once", "once /held/c --every 60":
            assert "digest:ann:" in shell.coord(*command.split(), "--", *show_acl, command.split()[1], **ann).text
        assert shell.ask("quota", "set", "/open", "--max-znodes=5", **ann).code == 0

        for path in "/create", "/create/a", "/put/a", "/held/c":
            with pytest.raises(NoAuth):
                stranger.create(f"{path}/mine")
        stranger.create("/open/mine")
        assert stranger.get("/zookeeper/quota/open/zookeeper_limits").data, "system znodes have their parent's ACL"


@pytest.mark.ci
def test_commands_for_data_need_the_password_also_on_the_servers_machine(tmp_path: Path) -> None:
    (tmp_path / "super").write_text(SUPER_DIGEST)
    with commands(tmp_path, "--closed-root", "--super-digest-file", str(tmp_path / "super")) as (shell, _):
        for command in "put /a x --acl world:anyone:", "ls /a", "get /a", "ls --tree /a", "rm /a":
            refused = shell.ask(*command.split())
            assert refused.code == 4
            assert "set COORD_AUTH=digest:super:PASSWORD, with COORD_PROFILE in place of --profile" in refused.stderr
            assert shell.ask(*command.split(), COORD_AUTH="digest:super:admin").code == 0

        assert "the form digest:USER:PASSWORD" in shell.ask("ls", "/", COORD_AUTH="super:admin").stderr


@pytest.mark.ci
def test_user_without_operator_rights_is_told_what_is_hidden_or_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    long = tmp_path / ("x" * 100)  # too long for the path of an operator socket
    long.mkdir()
    monkeypatch.setenv("TMPDIR", str(long))
    with commands(tmp_path) as (shell, _):
        assert shell.ask("put", "--if-absent", "/mine").code == 0
        for path in "/zookeeper/quota", "/zookeeper":
            assert shell.ask("acl", "set", path, "world:anyone:").code == 0
        assert shell.ask("acl", "set", "/", "world:anyone:cdw").code == 0

        (finding,) = [each for each in shell.ask("doctor", "--json").document["findings"] if "ACL" in each["check"]]
        sessions = shell.ask("session", "list")
        quota = shell.ask("quota", "set", "/mine", "--max-znodes=5")
        with shell.on_terminal("admin", "erase-history") as terminal:
            terminal.until_shown("only for operators")  # without a question, which would wait for an answer
            assert terminal.wait() != 0

    assert finding["verdict"] == "unknown"
    assert finding["message"].endswith("may not read them: /, /zookeeper, /zookeeper/quota")
    assert "0x" in sessions.text, "ACLs hide the name of a session, not the session"
    assert "ACLs hide some paths or names" in sessions.stderr
    assert "operator rights if the system znodes are closed" in quota.stderr


@pytest.mark.ci
def test_showing_a_lease_by_path_needs_no_operator_rights(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    long = tmp_path / ("x" * 100)  # too long for the path of an operator socket
    long.mkdir()
    monkeypatch.setenv("TMPDIR", str(long))
    with commands(tmp_path) as (shell, _):
        acquire = ("lease", "acquire", "--owner=ann", "--ttl=1h")
        shell.ask(*acquire, "/open")
        shell.ask(*acquire, "/hidden", "--auth=digest:ci:secret", "--default-acl=auth::cdrwa")

        assert shell.ask("lease", "revoke", "/open").code == 4
        assert shell.ask("lease", "show", "/open", "--json").document["owner"] == "ann"
        assert "ACLs hide" in shell.ask("lease", "show", "/hidden").stderr


@pytest.mark.ci
def test_session_of_an_operator_names_its_server(tmp_path: Path) -> None:
    """Warnings about a lost connection show this address."""

    async def address_of(client: Client) -> str:
        await client.create("/only-for-operators")
        assert client.session.transport is not None
        return str(client.session.transport.address)

    async def main(servers: str) -> str:
        async with coord_client.connect(servers) as client:
            return await as_operator(client, address_of)

    with commands(tmp_path, "--closed-root") as (shell, _):
        assert trio.run(main, shell.servers) == shell.servers
