"""A cluster for synchronous code, mainly tests, also tests that run on trio or asyncio.

    with open_cluster(directory) as cluster:
        cluster.kill(cluster.leader())

Each call runs a method of `LocalCluster` or of its `Network` in an event loop in another thread, and returns when it is
done. In an async test, a call blocks all tasks of the test meanwhile. Killing, pausing and partitioning take
milliseconds. A start takes half a second, which is less than any session timeout. To keep the tasks running, make the
call in a worker thread.
"""

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from coord.bundled_client import check_client

check_client()

from coord.platform import require_unix
from coord.server.storage.identity import IDENTITY_NAME
from coord.testing.local.cluster import LOG_TAIL_LINES, LocalCluster, running
from coord.testing.local.loop_thread import LoopThread


@contextmanager
def open_cluster(directory: Path, size: int = 3, options: Sequence[str] = ()) -> Iterator[Cluster]:
    """Run a cluster of real server processes, to test how an application handles crashes and network partitions.

    The `with` block begins when all members accept sessions. The members are killed when it ends, or when your process
    dies.

        with coord.open_cluster(directory) as cluster:
            client = KazooClient(cluster.servers)
            cluster.kill(cluster.leader())

    Arguments:

    - `directory`: directory for the members' data and log files. Use a new one for each cluster. Only a single server
      (`size=1`) can be started again with its data, after its first `with` block has ended.
    - `size`: number of members; 3 by default.
    - `options`: additional flags of `coord serve`, for all members.

    Returns a context manager that yields the `Cluster`.

    Raises:

    - `FileExistsError`: `directory` has the data of another cluster.
    - `MemberEnded`: a member exited during startup, or did not begin to serve within 30 seconds.
    """
    require_unix("a local cluster")
    directory = directory.absolute()  # the test may call `os.chdir` before it restarts a member

    # Members store their peers' addresses, and each call chooses new ports. A single server has no peers.
    existing = {file.parent.name for file in directory.glob(f"member-*/{IDENTITY_NAME}")}
    reopens_single_server = size == 1 and existing == {"member-1"}
    if existing and not reopens_single_server:
        raise FileExistsError(f"{directory} has the data of another cluster; use a new directory for each cluster")

    async def run(thread: LoopThread[LocalCluster]) -> None:
        async with running(directory, size, options) as cluster:
            await thread.offer(cluster)

    thread = LoopThread(run, "coord cluster")
    thread.start()
    try:
        yield Cluster(thread)
    finally:
        thread.stop()
        thread.join()
    thread.ended.result()


class Cluster:
    """A local cluster whose members a test can kill, restart, pause and partition.

    Get one from `open_cluster`, or from the pytest fixture `coord_cluster`. Each member runs in its own process, and
    the methods identify it by its id: 1, 2, and so on.

    The methods are synchronous. In an async test, a call blocks all tasks until it returns; make the call in a worker
    thread if they must keep running.
    """

    def __init__(self, thread: LoopThread[LocalCluster]) -> None:
        """Wait until the members serve."""
        self._thread = thread
        cluster = self._cluster = thread.started.result()
        self.servers: Final = cluster.servers
        """Client addresses of all members, as the comma-separated list that clients accept."""

        self.members: Final[Sequence[int]] = cluster.members
        """Ids of the members."""

    def __repr__(self) -> str:
        return f"<cluster at {self.servers}>"

    def address(self, member: int) -> str:
        """Return the address at which `member` serves clients, as `host:port`."""
        return self._cluster.address(member)

    def pid(self, member: int) -> int:
        """Return the process id of `member`, which must be running."""
        return self._cluster.processes[member].pid

    def leader(self) -> int:
        """Wait until a majority of the members follows one leader.

        A leader that has just been isolated or paused may still be reported for up to two election timeouts.

        Returns the leader's id.

        Raises:

        - `NoLeader`: no leader was elected within 30 seconds.
        """
        return self._thread.run(self._cluster.leader)

    # Actions on members.

    def kill(self, member: int) -> None:
        """Kill `member` with SIGKILL, to simulate a crash. Data that its disk has acknowledged is kept."""
        self._thread.run(self._cluster.kill, member)

    def stop(self, member: int) -> None:
        """Shut `member` down gracefully with SIGTERM. A leader first transfers its leadership."""
        self._thread.run(self._cluster.stop, member)

    def start(self, *members: int) -> None:
        """Restart members with their existing data, and wait until they accept sessions.

        A member accepts sessions only while a majority of the members is running.

        Arguments:

        - `members`: ids of the members to start; by default all that were killed or stopped.

        Raises:

        - `MemberEnded`: a member exited, or did not begin to serve within 30 seconds.
        """
        self._thread.run(self._cluster.start, *members)

    def pause(self, member: int) -> None:
        """Suspend the process of `member`, to simulate a stalled virtual machine. Its connections stay open."""
        self._thread.run_sync(self._cluster.pause, member)

    def resume(self, member: int) -> None:
        """Resume `member` after `pause`."""
        self._thread.run_sync(self._cluster.resume, member)

    # Actions on the network between the members. Clients can always reach all members.

    def partition(self, *sides: Collection[int], one_way: bool = False) -> None:
        """Partition the network, so that members on different sides cannot reach each other.

        Connections are not reset: data is held back, and arrives after `heal`. Clients can still reach every member.

            cluster.partition({1}, {2, 3})

        Arguments:

        - `sides`: the member ids on each side. A member that is on no side is unaffected.
        - `one_way`: if true, hold back only the data that a side sends to the sides listed after it.

        Raises:

        - `ValueError`: there are fewer than two sides, or a member does not exist.
        """
        self._thread.run_sync(lambda: self._cluster.network.partition(*sides, one_way=one_way))

    def isolate(self, member: int) -> None:
        """Partition `member` from all other members, until `heal`."""
        self._thread.run_sync(self._cluster.network.isolate, member)

    def heal(self) -> None:
        """End all network partitions, and deliver the data that they held back."""
        self._thread.run_sync(self._cluster.network.heal)

    # State of the members.

    def check(self) -> None:
        """Check that no member has exited unexpectedly.

        Raises:

        - `MemberEnded`: a member has exited without a call of `kill` or `stop`.
        """
        self._thread.run_sync(self._cluster.check)

    def log(self, member: int) -> Path:
        """Return the path of the log file of `member`."""
        return self._cluster.log(member)

    def log_tail(self, member: int, lines: int = LOG_TAIL_LINES) -> str:
        """Read the end of a member's log, for example to explain a failed test.

        Arguments:

        - `member`: id of the member.
        - `lines`: maximum number of lines; 10 by default.

        Returns the lines as one string.
        """
        return self._cluster.log_tail(member, lines)
