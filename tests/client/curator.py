"""A process that holds a lock of Apache Curator (from the Debian package). It answers each input line with one line.

python -m tests.client.curator SERVERS/CHROOT PATH KIND      KIND: mutex, read, write, leader, semaphore, latch

acquire  held        when it has the lock
release  released
expire   expired     when Curator has replaced its session
"""

import sys
import threading
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final

from tests.java import SHORT_LIVED

JARS: Final = [
    Path("/usr/share/java", f"{name}.jar")
    for name in ("curator-recipes", "curator-framework", "curator-client", "zookeeper", "guava", "slf4j-api")
]


def main(servers: str, path: str, kind: str) -> None:
    """Process commands until the end of standard input."""
    import jpype

    jpype.startJVM("-Xmx64m", *SHORT_LIVED, classpath=[str(jar) for jar in JARS])
    retry = jpype.JClass("org.apache.curator.retry.RetryOneTime")(100)
    client = jpype.JClass("org.apache.curator.framework.CuratorFrameworkFactory").newClient(servers, retry)
    client.start()
    locks = jpype.JPackage("org.apache.curator.framework.recipes.locks")
    match kind:
        case "mutex":
            lock = locks.InterProcessMutex(client, path)
        case "read":
            lock = locks.InterProcessReadWriteLock(client, path).readLock()
        case "write":
            lock = locks.InterProcessReadWriteLock(client, path).writeLock()
        case "semaphore":
            lock = locks.InterProcessSemaphoreMutex(client, path)
        case "latch":
            latch = jpype.JClass("org.apache.curator.framework.recipes.leader.LeaderLatch")(client, path, "curator")
            lock = SimpleNamespace(acquire=lambda: (latch.start(), latch.await_()), release=latch.close)
        case _:
            lock = leader_selector(client, path)
    for line in sys.stdin:
        if line.strip() == "acquire":
            lock.acquire()
            sys.stdout.write("held\n")
        elif line.strip() == "expire":
            replace_session(client)
            sys.stdout.write("expired\n")
        else:
            lock.release()
            sys.stdout.write("released\n")
        sys.stdout.flush()
    client.close()


def replace_session(client: Any) -> None:
    """Let the session expire after Curator has read /zookeeper/config, and wait for the next session."""
    client.getConfig().forEnsemble()  # replies are in order, so Curator's own read of the znode is answered too
    connection = client.getZookeeperClient()
    old = connection.getZooKeeper().getSessionId()
    connection.getZooKeeper().getTestable().injectSessionExpiration()
    while connection.getZooKeeper().getSessionId() in (old, 0):
        time.sleep(0.01)


def leader_selector(client: Any, path: str) -> Any:
    """Wrap Curator's leader election, which calls a listener, in the interface of a lock."""
    import jpype

    leads, is_over = threading.Event(), threading.Event()

    def take_leadership(_: object) -> None:
        leads.set()
        is_over.wait()

    def state_changed(*_: object) -> None:
        return

    listener = jpype.JProxy(
        "org.apache.curator.framework.recipes.leader.LeaderSelectorListener",
        dict={"takeLeadership": take_leadership, "stateChanged": state_changed},
    )
    selector = jpype.JClass("org.apache.curator.framework.recipes.leader.LeaderSelector")(client, path, listener)
    selector.setId("curator")

    class Leading:
        def acquire(self) -> None:
            selector.start()
            leads.wait()

        def release(self) -> None:
            is_over.set()

    return Leading()


if __name__ == "__main__":
    main(*sys.argv[1:])
