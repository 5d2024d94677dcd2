"""The parts of a running server that the checks of its clients' traffic look at."""

from typing import NamedTuple

from coord.backends.chain.backend import ChainBackend
from coord.frontend.connections import Connections
from coord.frontend.gates import Gates
from coord.raft.types import MemberId
from coord.replica.replica import Replica
from coord.sim.servers.server import Server
from coord.tree.machine import Machine


class ProcessView(NamedTuple):
    """The running process of `server`."""

    server: Server
    machine: Machine
    connections: Connections
    gates: Gates
    chain: ChainBackend

    @classmethod
    def of(cls, server: Server, replica: Replica) -> "ProcessView":
        frontend = replica.frontend
        gates = frontend._output.gates
        assert isinstance(gates.keeper, ChainBackend), "the chain decides which output waits"
        return cls(server, replica.machine, frontend.connections, gates, gates.keeper)

    @property
    def member(self) -> MemberId:
        return self.server.member
