"""coord: a coordination service in the style of ZooKeeper.

    coord.embedded()     a server inside this process, see `coord.local.embedded`
    coord.Cluster        three servers as processes, as in the pytest fixture `coord_cluster`
    coord.simulated()    a cluster and its clients in virtual time, see `coord.sim.simulated`

The client library is `coord_client`.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from coord.version import __version__

if TYPE_CHECKING:
    from coord.local.blocking import Cluster
    from coord.local.embedded import EmbeddedServer, ServerEnded, embedded
    from coord.sim.simulated import SimulatedWorld, simulated

__all__ = ["Cluster", "EmbeddedServer", "ServerEnded", "SimulatedWorld", "__version__", "embedded", "simulated"]

_MODULES = {
    "Cluster": "coord.local.blocking",
    "EmbeddedServer": "coord.local.embedded",
    "ServerEnded": "coord.local.embedded",
    "embedded": "coord.local.embedded",
    "SimulatedWorld": "coord.sim.simulated",
    "simulated": "coord.sim.simulated",
}
"""Module of each public name. A module is imported when its name is first used, because the server's code takes a
quarter of a second to load, and `import coord` must stay fast."""


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_MODULES[name]), name)
