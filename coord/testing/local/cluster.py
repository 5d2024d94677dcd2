"""A cluster on this machine, with each member in its own process. `coord dev`, `coord demo` and tests use it.

    async with LocalCluster(directory, client_ports, peer_ports) as cluster:
        await cluster.start()               # all
        await cluster.kill(2)               # as by kill -9
        await cluster.start(2)              # with its existing data

Leaving the scope always stops all members, and so does the death of this process. They listen only on loopback, and do
not authenticate each other unless their options have certificates.
"""

import os
import signal
import sys
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from types import TracebackType
from typing import Final, Self

import trio

from coord.admin.four_letter_words import ask, monitor
from coord.server.configuration.environment import VARIABLES
from coord.server.configuration.misspellings import find_misspelled
from coord.server.configuration.zookeeper import zookeeper_variables
from coord.testing.local.network import Network, open_network
from coord.testing.local.ports import LOOPBACK, free_ports
from coord.testing.local.processes import end, open_process, open_process_group
from coord_client._connecting import open_client
from coord_protocol.errors import OperationTimeout

NOT_INHERITED: Final = {*VARIABLES, "NOTIFY_SOCKET"} - {"COORD_SUPER_DIGEST"}
"""Environment variables that are emptied for the members. In this process's environment, they are meant for another
server, or for client commands (such as COORD_TLS_CA)."""

DEFAULT_TIMEOUT: Final = 30.0  # seconds; a start and an election take about one second, unless the machine is busy
LEADER_POLL_INTERVAL: Final = 0.02
LOG_TAIL_LINES: Final = 10  # number of log lines that are shown for a member that has ended


class MemberEnded(Exception):
    """Raised when a member of a local cluster exits unexpectedly, or does not begin to serve in time.

    The message contains the exit code, if there is one, and the end of the member's log.
    """


class NoLeader(Exception):
    """Raised when a local cluster does not elect a leader in time."""


@asynccontextmanager
async def running(
    directory: Path, size: int = 3, options: Sequence[str] = (), *, timeout: float = DEFAULT_TIMEOUT
) -> AsyncIterator[LocalCluster]:
    """Run a cluster on free ports with a network that can be partitioned. Its members are killed at the end.

    `LocalCluster` explains `options` and `timeout`.
    """
    ports = free_ports(2 * size)
    client_ports = ports[:size]
    peer_ports = ports[size:]
    async with (
        open_network(dict(enumerate(peer_ports, 1))) as network,
        LocalCluster(directory, client_ports, peer_ports, network, options, timeout=timeout) as cluster,
    ):
        try:
            await cluster.start()
            yield cluster
        finally:
            # SIGKILL is faster: after a SIGTERM to all members, the leader would look for a successor for half a
            # second.
            for process in cluster.processes.values():
                process.kill()


def _coord_serve(member: int) -> Sequence[str]:
    return [sys.executable, "-m", "coord", "serve"]


class LocalCluster:
    """A cluster whose members 1, 2, … are child processes. Data directories and logs are below `directory`."""

    def __init__(
        self,
        directory: Path,
        client_ports: Sequence[int],
        peer_ports: Sequence[int],
        network: Network | None = None,
        options: Sequence[str] = (),
        program: Callable[[int], Sequence[str]] = _coord_serve,
        *,
        timeout: float = DEFAULT_TIMEOUT,
    ) -> None:
        """Describe the cluster, without starting a member.

        `network` connects the members; with None they connect directly. `options` are more flags of `coord serve`, for
        all members. `program` returns the command that runs a given member, without the flags of `coord serve`.
        `timeout` is the number of seconds for which a call waits for one member to serve, or for a leader.
        """
        assert len(client_ports) == len(peer_ports), "each member has two ports"
        self.directory = directory
        self.processes: dict[int, trio.Process] = {}
        """Processes by member id. `kill` and `stop` remove a member; a member that has ended by itself stays."""
        self.environments: dict[int, Mapping[str, str]] = {}
        """Additional environment variables by member id, for example to run another release in a test."""
        self._client_ports = dict(enumerate(client_ports, 1))
        self._peer_ports = dict(enumerate(peer_ports, 1))
        self._network = network
        self._options = options
        self._program = program
        self._timeout = timeout
        self._paused: set[int] = set()
        self._joined: set[int] = set()
        """Members that were added later, not initial members."""
        self._scope = AsyncExitStack()
        self._process_group = 0
        self._temporary: str | None = None
        """Directory that the members use as TMPDIR. It is deleted when the scope ends, because a killed member may
        leave files there."""

    async def __aenter__(self) -> Self:
        self._process_group = await self._scope.enter_async_context(open_process_group())
        # No prefix: the path of a Unix socket in the directory must be short.
        self._temporary = self._scope.enter_context(TemporaryDirectory(prefix=""))
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        async with self._scope:
            await end(self.processes.values())

    @property
    def members(self) -> list[int]:
        return list(self._client_ports)

    @property
    def network(self) -> Network:
        """The network between the members. Only for clusters that were created with one."""
        assert self._network is not None, "only a cluster that was created with a network has one"
        return self._network

    @property
    def servers(self) -> str:
        """Client addresses of all members, as the comma-separated list that clients accept."""
        return ",".join(map(self.address, self.members))

    async def add(self) -> int:
        """Reserve ports for a new member, and return its id.

        The member joins the cluster when it has been started, and an operator has added it (`coord member add`).
        """
        member = max(self.members) + 1
        self._client_ports[member], self._peer_ports[member] = free_ports(2)
        self._joined.add(member)
        if self._network is not None:
            await self._network.add(member, self._peer_ports[member])
        return member

    def peer_address(self, member: int) -> str:
        """Return the address at which other members reach this member."""
        return self._network.address(member) if self._network is not None else f"{LOOPBACK}:{self._peer_ports[member]}"

    def address(self, member: int) -> str:
        """Client address of the member."""
        return f"{LOOPBACK}:{self._client_ports[member]}"

    async def start(self, *members: int) -> None:
        """Start the given members, or all that do not run, and wait until they serve. Raises `MemberEnded`."""
        starting = members or [member for member in self.members if member not in self.processes]
        for member in starting:
            await self.start_soon(member)
        for member in starting:
            await self.wait_serving(member)

    async def start_soon(self, member: int, output: int | None = None) -> trio.Process:
        """Start a member without waiting. It logs to its file, or to `output` (as in `subprocess`)."""
        assert member not in self.processes, f"member {member} was started before"
        self.directory.mkdir(parents=True, exist_ok=True)

        emptied = dict.fromkeys([*NOT_INHERITED, *zookeeper_variables(os.environ), *find_misspelled(os.environ)], "")
        environment = {**emptied, **self.environments.get(member, {})}
        if self._temporary is not None:
            environment.setdefault("TMPDIR", self._temporary)

        command = self._build_command(member)
        if output is None:
            with open(self.log(member), "ab") as log:
                process = await open_process(command, log.fileno(), environment, group=self._process_group)
        else:
            process = await open_process(command, output, environment, group=self._process_group)
        self.processes[member] = process
        return process

    async def wait_serving(self, member: int) -> None:
        """Wait until the member accepts sessions, which implies that there is a leader. Raises `MemberEnded`."""
        process = self.processes[member]
        address = self.address(member)

        with trio.move_on_after(self._timeout):
            while process.poll() is None:
                # A handshake that times out may leave a session behind until it expires, and a client logs each failed
                # attempt. A client therefore connects only when the member knows a leader, and then with long timeouts.
                if await self._knows_leader(member):
                    with suppress(OperationTimeout):
                        async with open_client(
                            address, session_timeout=self._timeout, connect_timeout=self._timeout, warns_of_cut=False
                        ):
                            return
                await trio.sleep(LEADER_POLL_INTERVAL)
        raise MemberEnded(self.exit_report(member))

    def check(self) -> None:
        """Raise `MemberEnded` if a member has ended by itself."""
        for member, process in self.processes.items():
            if process.poll() is not None:
                raise MemberEnded(self.exit_report(member))

    async def leader(self) -> int:
        """Wait until a majority follows one leader, and return the leader's id. Raises `NoLeader` after a timeout.

        Paused members are not asked. A member that has just been isolated or paused may be reported for up to two
        election timeouts.
        """
        with trio.move_on_after(self._timeout):
            while True:
                terms: dict[int, int] = {}  # by member id; only members that know a leader answer
                leaders: dict[int, int] = {}  # by term
                for member in self.processes.keys() - self._paused:
                    values = await self._ask_mntr(member)
                    if values:
                        term = terms[member] = int(values["zk_coord_term"])
                        if values["zk_server_state"] in {"leader", "standalone"}:
                            leaders[term] = member

                for term, leader in leaders.items():
                    members_in_term = list(terms.values()).count(term)
                    if 2 * members_in_term > len(self.members):
                        return leader
                await trio.sleep(LEADER_POLL_INTERVAL)
        raise NoLeader(f"no leader was elected by a majority of {len(self.members)} after {self._timeout:g} s")

    async def kill(self, member: int) -> None:
        """Kill a member, as a crash would. Data that its disk has acknowledged is kept."""
        process = self._pop_process(member)
        process.kill()
        await process.wait()

    async def stop(self, member: int) -> None:
        """Stop a member with SIGTERM, as an operator would: a leader first transfers leadership."""
        await end([self._pop_process(member)])

    def pause(self, member: int) -> None:
        """Suspend a member's process, as when a virtual machine is moved: its connections stay open."""
        self.processes[member].send_signal(signal.SIGSTOP)
        self._paused.add(member)

    def resume(self, member: int) -> None:
        """Resume a paused member."""
        self.processes[member].send_signal(signal.SIGCONT)
        self._paused.discard(member)

    def log(self, member: int) -> Path:
        """Path of the member's log file."""
        return self.directory / f"member-{member}.log"

    def log_tail(self, member: int, lines: int = LOG_TAIL_LINES) -> str:
        """The last lines of the member's log; empty if it logs elsewhere or was never started."""
        log = self.log(member)
        return "\n".join(log.read_text(errors="replace").splitlines()[-lines:]) if log.exists() else ""

    def _pop_process(self, member: int) -> trio.Process:
        self._paused.discard(member)
        return self.processes.pop(member)

    async def _knows_leader(self, member: int) -> bool:
        """Ask the member with `srvr`, which needs no login, and which no setting disables."""
        try:
            answer = await trio.to_thread.run_sync(ask, self.address(member), "srvr")
        except OSError:
            return False
        return "Mode: " in answer and "Mode: read-only" not in answer

    async def _ask_mntr(self, member: int) -> dict[str, str]:
        """Return the member's answer to `mntr`. It is empty if the member knows no leader, or does not answer."""
        try:
            return await trio.to_thread.run_sync(monitor, self.address(member))
        except OSError:
            return {}

    def exit_report(self, member: int) -> str:
        """Return a message that says how the member ended, or that it does not serve, with the end of its log."""
        code = self.processes[member].poll()
        end = f"does not serve after {self._timeout:g} s" if code is None else f"ended with exit code {code}"
        return f"member {member} {end}\n{self.log_tail(member)}".rstrip()

    def _build_command(self, member: int) -> list[str]:
        initial_members = [other for other in self.members if other not in self._joined]
        if member in initial_members:
            membership = ("--members", ",".join(f"{other}={self.peer_address(other)}" for other in initial_members))
        else:
            contact = next(iter(self.processes), initial_members[0])  # a running member, if there is one
            membership = ("--join", self.peer_address(contact))

        command = [*self._program(member), "--id", str(member), *membership]
        command += ["--data", str(self.directory / f"member-{member}")]
        command += ["--client", self.address(member)]
        command += ["--peer", f"{LOOPBACK}:{self._peer_ports[member]}"]
        return [*command, *self._options]
