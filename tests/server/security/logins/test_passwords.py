"""SASL DIGEST-MD5 at servers that require it. The tests with the fixture `server` also run against ZooKeeper."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from coord.cli.common.cluster import ClusterOptions
from coord.cli.servers.doctor.servers import check_servers, probe_cluster
from coord.testing.local.cluster import running
from coord_client import ACL, AuthFailed, NoAuth, OperationTimeout, connect
from coord_protocol.address import Address
from tests.e2e.clusters import TEST_TIMEOUT
from tests.server.security.logins.programs import Server, coord_server, java_logins, sasl_users_of, zookeeper_server

pytestmark = [pytest.mark.e2e, pytest.mark.ci]

USERS = {"ann": "pä:ss", "root": "東京"}
ANN = [("sasl", "ann:pä:ss")]
MODULE = "org.apache.zookeeper.server.auth.DigestLoginModule required"


def options_in(directory: Path) -> tuple[str, ...]:
    (directory / "users").write_text(json.dumps(USERS))
    return "--sasl-users", str(directory / "users"), "--required-auth", "sasl", "--sasl-superusers", "root"


@pytest.fixture(scope="module")
def coord(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    directory = tmp_path_factory.mktemp("coord")
    with coord_server(directory, *options_in(directory), "--ensemble-names", "ours") as server:
        yield server


@pytest.fixture(
    scope="module",
    params=["coord", pytest.param("zookeeper", marks=[pytest.mark.needs("zookeeper"), pytest.mark.slow])],
)
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    if request.param == "coord":
        yield request.getfixturevalue("coord")
        return
    module = " ".join([MODULE, *(f'user_{name}="{password}"' for name, password in USERS.items())])
    properties = (
        *("sessionRequireClientSASLAuth=true", "superUser=root", "ensembleAuthName=ours"),
        "authProvider.2=org.apache.zookeeper.server.auth.EnsembleAuthenticationProvider",
    )
    with zookeeper_server(tmp_path_factory.mktemp("zk"), module, *(f"-Dzookeeper.{each}" for each in properties)) as zk:
        yield zk


@pytest.mark.needs("zookeeper", "ecj")
def test_java_client_logs_in(server: Server, tmp_path: Path) -> None:
    logins = [*USERS.items(), ("ann", "wrong")]
    modules = {f"C{n}": f'{MODULE} username="{name}" password="{word}"' for n, (name, word) in enumerate(logins)}

    assert java_logins(tmp_path, server.address, modules) == ["ann", "root", "AuthFailed"]


async def test_sdk_logs_in_on_each_connection_before_it_restores_watches(server: Server) -> None:
    async with connect(server.address, auth=[("ensemble", "ours"), *ANN], name="ann") as client:
        await client.create("/watched", acl=[ACL(31, "sasl", "ann")])
        await client.get_and_watch("/watched")
        session = client.session.session_id
        await client.session.move_to(client.session.connector.host_provider.addresses[0])

        assert await sasl_users_of(client) == ["ann"]
        assert (client.session.session_id, client.session.connections) == (session, 2)


async def test_superuser_passes_acls(server: Server) -> None:
    async with connect(server.address, auth=ANN) as ann, connect(server.address, auth=[("sasl", "root:東京")]) as root:
        await ann.create("/closed", acl=[ACL(31, "sasl", "bob")])

        await root.get("/closed")
        with pytest.raises(NoAuth):
            await ann.get("/closed")


@pytest.mark.parametrize(
    ("auth", "name", "error"),
    [
        ([("sasl", "ann:wrong")], None, AuthFailed),
        ([("digest", "ann:pä:ss")], None, AuthFailed),
        ([], None, AuthFailed),
        ([], "named", AuthFailed),
    ],
)
async def test_sdk_without_a_valid_login_is_refused(
    server: Server, auth: list[tuple[str, str]], name: str | None, error: type[Exception]
) -> None:
    with pytest.raises(error):
        async with connect(server.address, auth=auth, name=name) as client:
            await client.get("/")


@pytest.mark.slow
async def test_sdk_does_not_use_another_ensemble(server: Server) -> None:
    with pytest.raises(OperationTimeout):
        async with connect(server.address, auth=[*ANN, ("ensemble", "theirs")], connect_timeout=1):
            pass


async def test_sdk_refuses_a_server_without_sasl(coord_address: str) -> None:
    with pytest.raises(AuthFailed, match="does not offer SASL"):
        async with connect(coord_address, auth=ANN):
            pass


async def test_sdk_never_sends_a_sasl_password(coord: Server) -> None:
    async with connect(coord.address, auth=ANN) as client:
        with pytest.raises(ValueError, match="pass the sasl credentials to connect"):
            await client.add_auth(*ANN[0])


async def test_failed_logins_neither_flood_the_log_nor_forge_a_line(tmp_path: Path) -> None:
    with coord_server(tmp_path, *options_in(tmp_path)) as server:
        for number in range(40):
            with pytest.raises(AuthFailed):
                async with connect(server.address, auth=[(f"eve{number}\nforged:hidden", "hidden")]):
                    pass
        lines = server.log.read_text().splitlines()

    failed = [line for line in lines if "login failed" in line]
    assert r"the client at 127.0.0.1 (eve0\nforged): `auth` accepts" in failed[0]
    assert len(failed) <= 30
    assert not [line for line in lines if line.startswith("forged") or "hidden" in line]


@pytest.mark.slow
async def test_command_logs_in_with_its_profile_at_all_members(tmp_path: Path) -> None:
    async with running(tmp_path, 3, options_in(tmp_path)) as cluster:
        first = cluster.servers.split(",")[0]
        (tmp_path / "coord.toml").write_text(f'[ann]\nservers = "{first}"\nauth = ["sasl:ann:pä:ss"]', encoding="utf-8")

        async def run(*arguments: str) -> subprocess.CompletedProcess[bytes]:
            environment = os.environ | {"XDG_CONFIG_HOME": str(tmp_path)}
            with trio.fail_after(TEST_TIMEOUT):
                command = [sys.executable, "-m", "coord", *arguments]
                return await trio.run_process(
                    command, env=environment, capture_stdout=True, capture_stderr=True, check=False
                )

        status, refused = await run("status", "--profile", "ann"), await run("ls", "/", "--servers", first)
        bench = await run("admin", "bench", "--profile", "ann")

    assert status.returncode == 0, status.stderr
    assert status.stdout.count(b"follower") == 2, status.stdout
    assert (refused.returncode, b"put sasl:USER:PASSWORD" in refused.stderr) == (4, True)
    assert (bench.returncode, b"bench does not log in with SASL" in bench.stderr) == (2, True)


async def test_command_does_not_use_its_login_at_another_cluster(coord: Server, tmp_path: Path) -> None:
    cluster = ClusterOptions(coord.address, tuple(ANN))
    with coord_server(tmp_path, *options_in(tmp_path)) as other:
        async with cluster.connect():
            with pytest.raises(AuthFailed, match="belongs to another cluster"):
                async with cluster.at(Address.parse(other.address)).connect():
                    pass


async def test_doctor_names_the_missing_login(coord: Server) -> None:
    findings = check_servers(await probe_cluster(ClusterOptions(coord.address)))

    assert "in COORD_AUTH" in repr(next(findings))
