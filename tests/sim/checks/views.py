"""The parts that a main process and a reader have in common, for the checks that apply to both."""

from typing import NamedTuple

from coord.backends.chain.backend import ChainBackend
from coord.frontend.connections import Connections
from coord.frontend.frontend import Frontend
from coord.frontend.gates import Gates
from coord.raft.types import MemberId
from coord.readers.reader import Reader
from coord.replica.replica import Replica
from coord.sim.servers.server import Server
from coord.tree.machine import Machine
from tests.sim.readers import readers_of


class ProcessView(NamedTuple):
    """Process of `server` that serves clients."""

    server: Server
    machine: Machine
    connections: Connections
    gates: Gates
    chain: ChainBackend
    is_reader: bool

    @classmethod
    def of_replica(cls, server: Server, replica: Replica) -> "ProcessView":
        return cls._of(server, replica.machine, replica.frontend, is_reader=False)

    @classmethod
    def of_reader(cls, server: Server, reader: Reader) -> "ProcessView":
        return cls._of(server, reader.machine, reader.frontend, is_reader=True)

    @classmethod
    def _of(cls, server: Server, machine: Machine, frontend: Frontend, *, is_reader: bool) -> "ProcessView":
        gates = frontend._output.gates
        assert isinstance(gates.keeper, ChainBackend), "the chain decides which output waits"
        return cls(server, machine, frontend.connections, gates, gates.keeper, is_reader)

    @property
    def member(self) -> MemberId:
        return self.server.member


def processes_of(server: Server) -> list[ProcessView]:
    """Return the main process of a server, followed by its readers; nothing if the server is down."""
    if server.process is None:
        return []
    readers = [ProcessView.of_reader(server, reader.core) for reader in readers_of(server)]
    return [ProcessView.of_replica(server, server.process.replica), *readers]
