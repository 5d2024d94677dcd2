"""A record and an update, for tests that apply a rule of the whole client to both kinds of replica."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Any, Final

from coord_client import Client
from coord_client.recipes import Draft, Replicated, ReplicatedValue, ValueDraft

KEY: Final = "value"
"""The key of the total in a `Replicated`. A `ReplicatedValue` stores its value in the same znode."""


@dataclass
class Total:
    amount: int = 0


REPLICAS: Final[dict[str, Callable[[Client, str], AbstractAsyncContextManager[Any]]]] = {
    "Replicated": lambda client, path: client.replicated(path, Total),
    "ReplicatedValue": lambda client, path: client.replicated_value(path, Total),
}


def add(amount: int) -> Callable[[Draft[Total] | ValueDraft[Total]], int]:
    """Return the function of an update that adds to the total, and returns the new amount."""

    def function(draft: Draft[Total] | ValueDraft[Total]) -> int:
        total = draft.value if isinstance(draft, ValueDraft) else draft.setdefault(KEY, Total())
        total.amount += amount
        return total.amount

    return function


def amount_in(replica: Replicated[Total] | ReplicatedValue[Total]) -> int:
    """Return the amount that the replica shows."""
    return replica.value.amount if isinstance(replica, ReplicatedValue) else replica[KEY].amount
