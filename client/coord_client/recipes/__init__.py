"""Recipes: coordination primitives built from znodes, one per module or package.

Import the recipes from this package, and the codecs from `coord_client.recipes.codec`. The docstrings of the modules
explain the recipes. A recipe is imported on its first use, which saves a command 25 ms.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from coord_client.recipes._common.queueing import Contender
    from coord_client.recipes._subtree import ChangeKind, TreeChange
    from coord_client.recipes.barrier import Barrier
    from coord_client.recipes.codec import Codec
    from coord_client.recipes.config_cache import ConfigCache, ConfigState, RejectedData
    from coord_client.recipes.counter import Added, Counter
    from coord_client.recipes.discovery import Registration, Service, ServiceRegistry
    from coord_client.recipes.election import Election, Leadership
    from coord_client.recipes.holding import Held, Lockable
    from coord_client.recipes.lock import Lock
    from coord_client.recipes.partitioner import Partition, Partitioner
    from coord_client.recipes.party import Member, Party
    from coord_client.recipes.queue._item import Item
    from coord_client.recipes.queue._queue import Queue
    from coord_client.recipes.read_write_lock import ReadWriteLock
    from coord_client.recipes.replicated._draft import Draft
    from coord_client.recipes.replicated._mapping import Replicated
    from coord_client.recipes.replicated._moment import Snapshot
    from coord_client.recipes.replicated._value import ReplicatedValue, ValueDraft
    from coord_client.recipes.semaphore import Semaphore
    from coord_client.recipes.tree_cache import TreeCache

__all__ = [
    "Added",
    "Barrier",
    "ChangeKind",
    "Codec",
    "ConfigCache",
    "ConfigState",
    "Contender",
    "Counter",
    "Draft",
    "Election",
    "Held",
    "Item",
    "Leadership",
    "Lock",
    "Lockable",
    "Member",
    "Partition",
    "Partitioner",
    "Party",
    "Queue",
    "ReadWriteLock",
    "Registration",
    "RejectedData",
    "Replicated",
    "ReplicatedValue",
    "Semaphore",
    "Service",
    "ServiceRegistry",
    "Snapshot",
    "TreeCache",
    "TreeChange",
    "ValueDraft",
]

# Loaded on first use, so that a program that needs only a lock does not import the other recipes.
_MODULES: Final = {
    "Added": "counter",
    "Barrier": "barrier",
    "ChangeKind": "_subtree",
    "Codec": "codec",
    "ConfigCache": "config_cache",
    "ConfigState": "config_cache",
    "Contender": "_common.queueing",
    "Counter": "counter",
    "Draft": "replicated._draft",
    "Election": "election",
    "Held": "holding",
    "Item": "queue._item",
    "Leadership": "election",
    "Lock": "lock",
    "Lockable": "holding",
    "Member": "party",
    "Partition": "partitioner",
    "Partitioner": "partitioner",
    "Party": "party",
    "Queue": "queue._queue",
    "ReadWriteLock": "read_write_lock",
    "Registration": "discovery",
    "RejectedData": "config_cache",
    "Replicated": "replicated._mapping",
    "ReplicatedValue": "replicated._value",
    "Semaphore": "semaphore",
    "Service": "discovery",
    "ServiceRegistry": "discovery",
    "Snapshot": "replicated._moment",
    "TreeCache": "tree_cache",
    "TreeChange": "_subtree",
    "ValueDraft": "replicated._value",
}

if not TYPE_CHECKING:  # hidden from type checkers: with `__getattr__`, they would accept any name

    def __getattr__(name: str) -> object:
        module = _MODULES.get(name)
        if module is None:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{module}"), name)
