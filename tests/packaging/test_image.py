"""The entry point and the health check, with the commands of the Dockerfile."""

import shlex
import signal
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from coord.packaging.zoo_variables import translate
from coord.server.configuration.loading import load_settings
from coord.server.configuration.settings import ConfigError, Settings
from coord.server.configuration.zookeeper_data import require_import
from coord_client.sync import connect
from coord_protocol.address import Address
from tests.e2e.clusters import TEST_TIMEOUT
from tests.packaging.processes import finished, image_command, new_network, started
from tests.zookeeper_import.writing import SnapshotFile, create, entry, log_file

ENTRYPOINT = image_command("ENTRYPOINT")


def volumes(directory: Path) -> dict[str, str]:
    return {f"ZOO_{name.upper()}_DIR": str(directory / name) for name in ("data", "data_log", "conf")}


def translated(directory: Path, **variables: str) -> Settings:
    return load_settings(None, {}, translate(volumes(directory) | variables).settings)


def write(file: Path, content: bytes) -> None:
    file.parent.mkdir(parents=True)
    file.write_bytes(content)


def test_image_listens_on_all_addresses(tmp_path: Path) -> None:
    settings = translated(tmp_path)

    assert (settings.client, settings.admin) == (("0.0.0.0", 2181), ("0.0.0.0", 8080))


def test_variables_become_settings(tmp_path: Path) -> None:
    settings = translated(
        tmp_path,
        ZOO_MY_ID="2",
        ZOO_SERVERS="server.1=zoo1:2888:3888 server.2=0.0.0.0:2889:3888;2182\nserver.3=[fd00::3]:2888:3888:participant",
        ZOO_TICK_TIME="3000",
        ZOO_MAX_CLIENT_CNXNS="0",
        ZOO_4LW_COMMANDS_WHITELIST="stat, reqs",
        ZOO_ADMINSERVER_ENABLED="false",
        ZOO_CFG_EXTRA="maxSessionTimeout=90000 snapCount=5",
        JVMFLAGS="-Xmx1g -Djute.maxbuffer=2000000",
        ZOO_INIT_LIMIT="5",
        ZOO_PORT="tcp://10.0.0.1:2181",
        ZOO_SERVICE_HOST="10.0.0.1",
    )

    own = socket.gethostname()
    assert settings.members == {1: ("zoo1", 2888), 2: (own, 2889), 3: ("fd00::3", 2888)}
    assert (settings.peer, settings.client) == (("0.0.0.0", 2889), ("0.0.0.0", 2182))
    assert (settings.advertise_client, settings.admin) == ((own, 2182), ("127.0.0.1", 8080))
    assert (settings.timing.min_session, settings.timing.max_session) == (6, 90)
    assert settings.limits.max_connections_per_address > settings.limits.max_connections
    assert (settings.limits.max_frame_bytes, settings.four_letter_words) == (2_000_000, ["stat"])


def test_files_take_precedence_over_variables(tmp_path: Path) -> None:
    """If `zoo.cfg` were ignored, each member would be a cluster of its own."""
    write(tmp_path / "data/myid", b"2\n")
    write(tmp_path / "conf/zoo.cfg", f"# ours\ndataDir={tmp_path}/data\nserver.1=a:1:2\nserver.2 = b:1:2\n".encode())

    settings = translated(tmp_path, ZOO_MY_ID="1", ZOO_SERVERS="server.1=c:1:2")

    assert (settings.id, settings.members) == (2, {1: ("a", 1), 2: ("b", 1)})


def test_volume_may_be_a_data_directory_of_coord(tmp_path: Path) -> None:
    write(tmp_path / "data/identity.json", b"")

    assert translated(tmp_path).data == tmp_path / "data"


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("ZOO_MY_ID", "one", "ZOO_MY_ID = 'one': expected a whole number"),
        ("ZOO_SERVERS", "server.2=a:1:2", "server.1 is missing"),
        ("ZOO_SERVERS", "server.0=a:1:2 server.1=b:1:2", "server.0 = '0': expected"),
        ("ZOO_SERVERS", "server.1=a:1:2:observer", "--learner"),
        ("ZOO_SERVERS", "a:2888:3888,b:2888:3888", "cannot be translated"),
        ("ZOO_CFG_EXTRA", "ssl.keyStore.password=secret", "^ssl.keyStore.password: cannot"),
        ("JVMFLAGS", "-Dzookeeper.sessionRequireClientSASLAuth=true", "^sessionRequireClientSASLAuth: cannot"),
        ("ZOO_ENABLE_AUTH", "yes", "^ZOO_ENABLE_AUTH: cannot"),
    ],
)
def test_untranslatable_configuration_is_refused(tmp_path: Path, name: str, text: str, expected: str) -> None:
    with pytest.raises(ConfigError, match=expected):
        translated(tmp_path, **{name: text})


@pytest.mark.parametrize("file", ["version-2/log.1", "data/version-2/snapshot.0"])
def test_only_a_joining_server_starts_empty_in_a_directory_of_zookeeper(tmp_path: Path, file: str) -> None:
    write(tmp_path / file, b"")

    with pytest.raises(ConfigError, match="--data NEW_DIRECTORY --id 1 --members 1=a:1`"):
        require_import(Settings(data=tmp_path, members={1: Address("a", 1)}), [tmp_path])
    require_import(Settings(data=tmp_path, join=Address("a", 1)), [tmp_path])


@pytest.mark.ci
@pytest.mark.e2e
def test_volume_of_zookeeper_is_served_only_after_the_printed_import(tmp_path: Path) -> None:
    host = f"{new_network()}.1"
    variables = volumes(tmp_path) | {"COORD_CLIENT": f"{host}:2181", "COORD_ADMIN": f"{host}:8080"}
    write(tmp_path / "data/version-2/snapshot.0", SnapshotFile().znode("/").finished())
    write(tmp_path / "data_log/version-2/log.1", log_file(entry(1, 1, create("/old", b"kept", 1))))

    refused = finished(ENTRYPOINT, variables)
    assert refused.returncode == 1
    assert "holds ZooKeeper's data" in finished(["coord", "serve", "--data", f"{tmp_path}/data"], variables).stderr
    imported = finished([*ENTRYPOINT, *shlex.split(refused.stderr.split("`")[1])], variables)
    assert imported.returncode == 0, imported.stderr

    with started([*ENTRYPOINT, "zkServer.sh", "start-foreground"], variables, tmp_path / "log") as server:
        server.until_logged("became leader")
        server.process.send_signal(signal.SIGHUP)
        server.until_logged("SIGHUP: reloading")
        with connect(f"{host}:2181", connect_timeout=TEST_TIMEOUT) as client:
            assert client.get("/old")[0] == b"kept"
        assert finished(image_command("HEALTHCHECK"), variables).returncode == 0
        server.stop()
    assert "no answer from" in finished(image_command("HEALTHCHECK"), variables).stderr


@pytest.mark.e2e
@pytest.mark.slow
def test_zoo_servers_form_a_cluster(tmp_path: Path) -> None:
    network = new_network()
    servers = " ".join(f"server.{n}={network}.{n}:2888:3888;{network}.{n}:2181" for n in "123")
    with ExitStack() as stack:
        for n in "123":
            variables = {"ZOO_MY_ID": n, "ZOO_SERVERS": servers, "COORD_ADMIN": f"{network}.{n}:8080"}
            stack.enter_context(started(ENTRYPOINT, volumes(tmp_path / n) | variables, tmp_path / f"{n}.log"))

        for n, path in {"1": "/a", "2": "/a/b", "3": "/a/b/c"}.items():
            with connect(f"{network}.{n}:2181", connect_timeout=TEST_TIMEOUT) as client:
                client.create(path)
