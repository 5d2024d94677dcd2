"""Run Debian's ZooKeeper to write files for the import, and fill it with every kind of znode."""

import contextlib
import subprocess
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kazoo.client import KazooClient
from kazoo.exceptions import NoNodeError
from kazoo.protocol.serialization import Create
from kazoo.protocol.states import ZnodeStat
from kazoo.security import OPEN_ACL_UNSAFE, make_digest_acl

from coord.testing.local.ports import LOOPBACK, free_ports
from tests.java import SHORT_LIVED
from tests.servers import delete_empty_zookeeper_logs, serving, zookeeper_arguments

JVM_TIMEOUT = 60.0  # seconds; a JVM on a busy machine

Tree = dict[str, tuple[bytes, ZnodeStat, list[tuple[int, str, str]]]]
"""Data, Stat and ACL of each znode."""

SETTINGS = {
    "tickTime": "2000",
    "clientPortAddress": LOOPBACK,
    "maxClientCnxns": "0",
    "admin.enableServer": "false",
    "4lw.commands.whitelist": "srvr,mntr",
}
PROPERTIES = {
    "zookeeper.snapCount": "60",  # a snapshot and a new log after 30 to 60 transactions
    "zookeeper.preAllocSize": "64",  # KiB
    "zookeeper.extendedTypesEnabled": "true",
    "zookeeper.forceSync": "no",  # only the process is killed, not the machine
    "java.net.preferIPv4Stack": "true",
}


class CreateContainer(Create):
    """createContainer, which kazoo lacks."""

    type = 19


class CreateTTL(Create):
    type = 21
    ttl_ms = 3_600_000

    def serialize(self) -> bytes:
        return bytes(super().serialize() + self.ttl_ms.to_bytes(8, "big"))


def create_special(client: KazooClient, request: Create) -> None:
    result = client.handler.async_result()
    client._call(request, result)
    result.get(JVM_TIMEOUT)


@dataclass(frozen=True)
class Keeper:
    """A running ZooKeeper server."""

    address: str
    process: subprocess.Popen[bytes]


@contextlib.contextmanager
def zookeeper(
    directory: Path, properties: Mapping[str, str] | None = None, settings: Mapping[str, str] | None = None
) -> Iterator[Keeper]:
    """Run a server with its data in `directory`. It is killed at the end. `settings`: for its zoo.cfg.

    Empty transaction logs that an earlier kill left in `directory` are deleted first.
    """
    directory.mkdir(exist_ok=True)
    delete_empty_zookeeper_logs(directory)
    (port,) = free_ports(1)
    lines = SETTINGS | dict(settings or {}) | {"dataDir": str(directory), "clientPort": str(port)}
    configuration = directory / "zoo.cfg"
    configuration.write_text("".join(f"{key}={value}\n" for key, value in lines.items()))
    command = [
        *("java", "-Xmx256m", *SHORT_LIVED),
        *(f"-D{key}={value}" for key, value in (PROPERTIES | dict(properties or {})).items()),
        *zookeeper_arguments(configuration),
    ]
    address = f"{LOOPBACK}:{port}"
    with serving(command, address, directory) as process:
        yield Keeper(address, process)


@contextlib.contextmanager
def client_of(address: str, **options: Any) -> Iterator[KazooClient]:
    client = KazooClient(address, **options)
    client.start(timeout=JVM_TIMEOUT)
    try:
        yield client
    finally:
        client.stop()
        client.close()


def write_everything(client: KazooClient, rounds: int = 40) -> None:
    """Create every kind of znode, with enough transactions for several snapshots."""
    client.add_auth("digest", "bob:secret")
    client.ensure_path("/app/queue")
    for number in range(rounds):
        client.create("/app/queue/n-", b"%d" % number, sequence=True)
        client.set("/app", b"%d" % number)
    for number in range(0, rounds, 3):
        client.delete(f"/app/queue/n-{number:010}")
    client.create("/empty", b"")
    client.create("/private", b"mine", acl=[make_digest_acl("bob", "secret", all=True)])
    client.create("/private/below", "Grüße".encode())
    client.set_acls("/app/queue", [make_digest_acl("bob", "secret", read=True, create=True, delete=True)])
    create_special(client, CreateContainer("/container", b"c", OPEN_ACL_UNSAFE, 4))
    client.create("/container/child", b"")
    create_special(client, CreateTTL("/passing", b"t", OPEN_ACL_UNSAFE, 5))
    multi = client.transaction()
    multi.create("/multi", b"1")
    multi.create("/multi/child", b"2")
    multi.set_data("/multi", b"3")
    multi.check("/multi", 1)
    multi.delete("/empty")
    multi.commit()
    failed = client.transaction()
    failed.create("/never", b"")
    failed.check("/multi", 77)
    failed.commit()
    with contextlib.suppress(NoNodeError):
        client.set("/nowhere", b"")
    client.create("/held", b"", ephemeral=True)
    client.ensure_path("/zookeeper/quota/app")
    client.create("/zookeeper/quota/app/zookeeper_limits", b"count=1000,bytes=100000")
    client.create("/zookeeper/quota/app/zookeeper_stats", b"count=0,bytes=0")


def tree_of(client: KazooClient) -> Tree:
    """All znodes with everything that a client sees of them."""
    found: Tree = {}
    level = ["/"]
    while level:
        asked = [
            (path, client.get_async(path), client.get_acls_async(path), client.get_children_async(path))
            for path in level
        ]
        level = []
        for path, got, acls, children in asked:
            data, stat = got.get(timeout=JVM_TIMEOUT)
            entries = [(acl.perms, acl.id.scheme, acl.id.id) for acl in acls.get(timeout=JVM_TIMEOUT)[0]]
            found[path] = (data, stat, entries)
            level += [f"{path.rstrip('/')}/{child}" for child in children.get(timeout=JVM_TIMEOUT)]
    return found
