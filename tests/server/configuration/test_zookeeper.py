"""A server refuses ZooKeeper's variables, configuration files and data, and names the remedy."""

from pathlib import Path

import pytest

from coord.server.configuration.loading import load_settings
from coord.server.configuration.settings import ConfigError, Settings
from coord.server.configuration.zookeeper import refuse_zookeeper_data, refuse_zookeeper_variables
from coord.server.storage.identity import IDENTITY_NAME
from coord_protocol.address import Address

OF_IMAGES = """
    ZOO_MY_ID=1 ZOO_SERVERS=server.1=a:1:2 ZOO_CFG_EXTRA=a=b ZOO_PORT=2181 ZOO_DATA_LOG_DIR=/a ZOO_TLS_PORT_NUMBER=1
    ZOO_ENABLE_AUTH=yes ZOO_SERVER_PASSWORDS_FILE=/a ALLOW_ANONYMOUS_LOGIN=no ZOOKEEPER_CLIENT_PORT=2181
    ZOOKEEPER_SERVER_ID=1 ZOOKEEPER_SERVERS=a:1:2 ZOOKEEPER_QUORUM_LISTEN_ON_ALL_IPS=true ZOOKEEPER_SSL_CLIENT_AUTH=need
    JVMFLAGS=-Dzookeeper.sessionRequireClientSASLAuth=true KAFKA_OPTS=-Djava.security.auth.login.config=/a
"""

HARMLESS = """
    ZOOKEEPER_HOME=/opt/zookeeper ZOO_LOG_DIR=/var/log ZOOKEEPER_HOSTS=a:1 ZOOKEEPER_CONNECT=a:1 ZOOKEEPER_PORT=2181
    ZK_HOSTS=a:1 ZOOM_ID=1 KAFKA_ZOOKEEPER_CONNECT=a:1 JVMFLAGS=-Xmx1g ZOO_MY_ID=
"""

OF_SERVICES_AND_LINKS = """
    {}_SERVICE_HOST=10.0.0.1 {}_SERVICE_PORT=2181 {}_SERVICE_PORT_TCP_CLIENT=2181 {}_PORT=tcp://10.0.0.1:2181
    {}_PORT_2181_TCP=tcp://10.0.0.1:2181 {}_PORT_2181_TCP_PROTO=tcp {}_PORT_2181_TCP_PORT=2181
    {}_PORT_2181_TCP_ADDR=10.0.0.1 {}_NAME=/coord/zookeeper {}_ENV_ZOO_MY_ID=1
"""


def variables(text: str) -> dict[str, str]:
    return dict(each.split("=", 1) for each in text.split())


def write(file: Path) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.touch()


def test_each_variable_of_the_images_is_named_without_its_value() -> None:
    with pytest.raises(ConfigError, match="unset them") as caught:
        refuse_zookeeper_variables(variables(OF_IMAGES) | {"ZOO_SERVER_PASSWORDS": "hunter2"})

    assert set(str(caught.value).partition(":")[0].split(", ")) == {*variables(OF_IMAGES), "ZOO_SERVER_PASSWORDS"}
    assert "hunter2" not in str(caught.value)


def test_variables_of_installations_and_applications_stop_no_server() -> None:
    refuse_zookeeper_variables(variables(HARMLESS))


@pytest.mark.parametrize("service", ["ZOO", "ZOOKEEPER", "ZOOKEEPER_CLIENT", "ZOO_1", "ZOOKEEPER_HEADLESS"])
def test_variables_of_kubernetes_and_docker_stop_no_server(service: str) -> None:
    refuse_zookeeper_variables(variables(OF_SERVICES_AND_LINKS.replace("{}", service)))


@pytest.mark.parametrize("name", ["zoo.cfg", "zookeeper.properties"])
def test_file_is_refused_by_its_name(tmp_path: Path, name: str) -> None:
    """An empty file is valid TOML."""
    write(tmp_path / name)

    with pytest.raises(ConfigError, match=r"does not read ZooKeeper's configuration.*coord\.toml"):
        load_settings(tmp_path / name, {})


@pytest.mark.parametrize(
    ("file", "data", "remedy"),
    [
        ("zk/version-2/log.1", "zk", "/zk --data NEW_DIRECTORY --id 1 --members 1=a:1`"),
        ("zk/data/version-2/snapshot.0", "zk", "/zk/data --data NEW_DIRECTORY "),
        ("zk/version-2/log.1", "zk/version-2", "/zk --data NEW_DIRECTORY "),
        ("zk/version-2/log.1", "zk/coord", r"/zk --data \S+/zk/coord "),
        ("zk/myid", "zk", "delete it, and give --id"),
    ],
)
def test_only_a_joining_server_starts_empty_beside_zookeepers_files(
    tmp_path: Path, file: str, data: str, remedy: str
) -> None:
    write(tmp_path / file)

    with pytest.raises(ConfigError, match=remedy):
        refuse_zookeeper_data(Settings(data=tmp_path / data, members={1: Address("a", 1)}))
    refuse_zookeeper_data(Settings(data=tmp_path / data, join=Address("a", 1)))


def test_remedy_names_the_directory_of_the_logs(tmp_path: Path) -> None:
    write(tmp_path / "a/version-2/log.1")
    write(tmp_path / "b/version-2/snapshot.0")

    with pytest.raises(ConfigError, match=rf"`coord admin migrate {tmp_path}/b .* --log-dir {tmp_path}/a`"):
        refuse_zookeeper_data(Settings(data=tmp_path))


def test_migrated_directory_and_sibling_of_zookeepers_directory_are_accepted(tmp_path: Path) -> None:
    write(tmp_path / "zk/version-2/log.1")
    write(tmp_path / "zk/coord" / IDENTITY_NAME)

    refuse_zookeeper_data(Settings(data=tmp_path / "zk/coord"))
    refuse_zookeeper_data(Settings(data=tmp_path / "coord"))
