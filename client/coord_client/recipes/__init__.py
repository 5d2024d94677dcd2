"""Recipes: coordination primitives built from znodes, one per module or package.

Import the recipes from this package, and the codecs from `coord_client.recipes.codec`. The docstrings of the modules
explain the recipes. A recipe is imported on its first use, which saves a command 25 ms.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from coord_client.recipes._subtree import ChangeKind, TreeChange
    from coord_client.recipes.config_cache import ConfigCache, ConfigState, RejectedData
    from coord_client.recipes.tree_cache import TreeCache

__all__ = [
    "ChangeKind",
    "ConfigCache",
    "ConfigState",
    "RejectedData",
    "TreeCache",
    "TreeChange",
]

# Loaded on first use, so that a program that needs only a lock does not import the other recipes.
_MODULES: Final = {
    "ChangeKind": "_subtree",
    "ConfigCache": "config_cache",
    "ConfigState": "config_cache",
    "RejectedData": "config_cache",
    "TreeCache": "tree_cache",
    "TreeChange": "_subtree",
}

if not TYPE_CHECKING:  # hidden from type checkers: with `__getattr__`, they would accept any name

    def __getattr__(name: str) -> object:
        module = _MODULES.get(name)
        if module is None:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{module}"), name)
