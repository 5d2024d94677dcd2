"""The limits of the public Python API. The reference shows this API, and a test keeps it compatible."""

from importlib import import_module
from typing import Final

from coord_protocol.jute import Record

PACKAGES: Final = ("coord", "coord.admin", "coord_client", "coord_client.sync")

FIXTURES: Final = "coord.testing.local.pytest_plugin"

INTERNAL: Final = {
    "ApiError": {"summary"},
    "BaseClient": {"session"},
    "Policy": {"may_contain"},
    "Queue": {"producer"},
    "Record": {"encode", "decode", "decode_from", "field_defaults", "wire_fields"},
    "ScopeEnded": {"grant"},
    "Stat": {"encode"},
}
"""Members that only coord's own modules use, by the class that defines them."""

NAMES_SUFFICE: Final = {"Code"}
"""Enums whose members need no docstrings."""

CREATED_BY_COORD: Final = {
    *("Client", "Watch", "ChangeStream", "Lease", "Leases", "Reads", "Stream"),
    *("Crdts", "CrdtCounter", "CrdtMaxRegister", "CrdtRegister", "CrdtSet"),
    *("ConfigCache", "Counter", "Election", "Lock", "Partitioner", "PeriodicJob", "Queue"),
    *("Grant", "Held", "Item", "Leadership", "Run"),
    *("Draft", "Replicated", "Snapshot"),
    *("Cluster", "EmbeddedServer", "SimulatedWorld"),
    *("ClusterHistory", "Partition", "ServerStatus"),
}
"""Classes whose constructors are left out, like the constructors of exceptions, enums and records."""


def exported(package: str) -> dict[str, object]:
    """Return the objects that a package exports, by their full names."""
    module = import_module(package)
    return {f"{package}.{name}": getattr(module, name) for name in module.__all__ if not name.startswith("_")}


def errors_of(package: str) -> list[str]:
    """Return the full names of the exceptions that a package exports."""
    exports = exported(package).items()
    return [name for name, value in exports if isinstance(value, type) and issubclass(value, BaseException)]


def has_public_constructor(kind: type) -> bool:
    """Whether users call the class."""
    is_enum = hasattr(kind, "__members__")
    return not (is_enum or issubclass(kind, BaseException | Record) or kind.__name__ in CREATED_BY_COORD)
