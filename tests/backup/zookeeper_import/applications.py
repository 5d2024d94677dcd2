"""An application that takes a lock, creates a znode and releases the lock, until the file `end` exists.

    python -m tests.backup.zookeeper_import.applications kazoo|curator SERVERS DIRECTORY

It prints the path of each znode whose creation was acknowledged. It fails if it loses its session, or if another
application holds the lock at the same time: each holder creates the directory `holder`.
"""

import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, NamedTuple

from kazoo.client import KazooClient
from kazoo.retry import KazooRetry

from tests.client.curator import JARS
from tests.java import SHORT_LIVED

SESSION_SECONDS: Final = 40  # ZooKeeper's maximum; the pause is long on a busy machine
LOCK: Final = "/lock"
WRITTEN: Final = "/written"

CURATOR_MARK: Final = "-lock-"


class Application(NamedTuple):
    lock: Any
    write: Callable[[], str]
    session: Callable[[], int]


def kazoo(servers: str) -> Application:
    retry = KazooRetry(max_tries=-1, max_delay=0.2)
    client = KazooClient(servers, SESSION_SECONDS, connection_retry=retry.copy(), command_retry=retry)
    client.start(SESSION_SECONDS)
    return Application(
        client.Lock(LOCK, extra_lock_patterns=[CURATOR_MARK]),
        lambda: client.retry(client.create, f"{WRITTEN}/kazoo-", sequence=True),
        lambda: client.client_id[0],
    )


def curator(servers: str) -> Application:
    import jpype

    jpype.startJVM("-Xmx64m", *SHORT_LIVED, classpath=[str(jar) for jar in JARS])
    packages, milliseconds = jpype.JPackage("org.apache"), SESSION_SECONDS * 1000
    retry = packages.curator.retry.RetryForever(100)
    client = packages.curator.framework.CuratorFrameworkFactory.newClient(servers, milliseconds, milliseconds, retry)
    client.start()
    client.blockUntilConnected()
    locks = packages.curator.framework.recipes.locks
    standard = locks.StandardLockInternalsDriver()
    # Curator sorts the contenders by the text after its own mark. With this driver it queues with kazoo's contenders.
    driver = {
        "getsTheLock": standard.getsTheLock,
        "createsTheLock": standard.createsTheLock,
        "fixForSorting": lambda name, _: str(name)[-10:],
    }
    mode = packages.zookeeper.CreateMode.PERSISTENT_SEQUENTIAL
    return Application(
        locks.InterProcessMutex(client, LOCK, jpype.JProxy(locks.LockInternalsDriver, dict=driver)),
        lambda: str(client.create().withMode(mode).forPath(f"{WRITTEN}/curator-")),
        lambda: int(client.getZookeeperClient().getZooKeeper().getSessionId()),
    )


def main(kind: str, servers: str, directory: str) -> None:
    application = {"kazoo": kazoo, "curator": curator}[kind](servers)
    session, holder = application.session(), Path(directory, "holder")
    while not Path(directory, "end").exists():
        application.lock.acquire()
        holder.mkdir()
        sys.stdout.write(f"{application.write()}\n")
        holder.rmdir()
        application.lock.release()
        sys.stdout.write(f"{application.write()}\n")
        sys.stdout.flush()
    assert application.session() == session, "the session was lost"


if __name__ == "__main__":
    main(*sys.argv[1:])
