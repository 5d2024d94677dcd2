"""Run coord servers from Python, for tests and local development.

coord is a coordination service in the style of ZooKeeper. This package offers three ways to start it:

    coord.embedded()       one server inside this process
    coord.open_cluster()   three servers in separate processes, like the pytest fixture `coord_cluster`
    coord.simulated()      a simulated cluster and its clients, in virtual time

Applications connect with the client library, `coord_client`. The API for operators is in `coord.admin`.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from coord.version import __version__

if TYPE_CHECKING:
    from coord.testing.local.blocking import Cluster, open_cluster
    from coord.testing.local.cluster import MemberEnded, NoLeader
    from coord.testing.local.embedded import EmbeddedServer, ServerEnded, embedded
    from coord.testing.sim.simulated import SimulatedWorld, simulated

__all__ = [
    "Cluster",
    "EmbeddedServer",
    "MemberEnded",
    "NoLeader",
    "ServerEnded",
    "SimulatedWorld",
    "__version__",
    "embedded",
    "open_cluster",
    "simulated",
]

_MODULES = {
    "Cluster": "coord.testing.local.blocking",
    "open_cluster": "coord.testing.local.blocking",
    "MemberEnded": "coord.testing.local.cluster",
    "NoLeader": "coord.testing.local.cluster",
    "EmbeddedServer": "coord.testing.local.embedded",
    "ServerEnded": "coord.testing.local.embedded",
    "embedded": "coord.testing.local.embedded",
    "SimulatedWorld": "coord.testing.sim.simulated",
    "simulated": "coord.testing.sim.simulated",
}
"""The module that defines each public name. Modules are imported on first use, because the server's code takes a
quarter of a second to load and `import coord` must stay fast."""


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    module = import_module(_MODULES[name])
    return getattr(module, name)
