"""The parts of a running server that the checks of its clients' traffic look at."""

from typing import NamedTuple

from coord.core.features.chain.backend import ChainBackend
from coord.core.frontend.connections import Connections
from coord.core.frontend.inputs import ConnectionId
from coord.core.frontend.subtrees.gates import Gates
from coord.core.raft.types import MemberId
from coord.core.replica.replica import Replica
from coord.core.state.machine import Machine
from coord.testing.sim.servers.server import Server


class ProcessView(NamedTuple):
    """The running process of `server`."""

    server: Server
    machine: Machine
    connections: Connections
    gates: Gates
    chain: ChainBackend

    @classmethod
    def of(cls, server: Server, replica: Replica) -> ProcessView:
        frontend = replica.frontend
        gates = frontend._output.gates
        assert isinstance(gates.barrier, ChainBackend), "the chain decides which output waits"
        return cls(server, replica.machine, frontend.connections, gates, gates.barrier)

    @property
    def member(self) -> MemberId:
        return self.server.member

    def session_of(self, connection: ConnectionId) -> int:
        """Return the id of a connection's session; 0 before the handshake, and after the end of the connection."""
        found = self.connections.table.get(connection)
        return 0 if found is None else found.caller.session
