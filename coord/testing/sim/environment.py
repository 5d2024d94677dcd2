"""Objects that all machines of a simulation share."""

from dataclasses import dataclass
from random import Random

from coord.testing.sim.network.links import SimulatedLinks
from coord.testing.sim.network.streams import Streams
from coord.testing.sim.profile import Hardware
from coord.testing.sim.timing.clock import Timeline
from coord.testing.sim.trace import Trace


@dataclass(frozen=True, slots=True)
class SimulatedEnvironment:
    """Time, randomness and network of a simulation."""

    timeline: Timeline

    rng: Random
    """Source of the random choices of the servers and the network. Each additional draw changes the rest of the run."""

    trace: Trace

    links: SimulatedLinks
    """Network between the members."""

    streams: Streams
    """Connections between clients and servers."""

    hardware: Hardware

    def log(self, line: str) -> None:
        """Add a readable line to the trace, at the present time."""
        self.trace.log(self.timeline.now, line)
