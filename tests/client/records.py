"""A record and an update, for tests that apply a rule of the whole client to a replica."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, Final

from coord_client import Client, Draft, Replicated

KEY: Final = "value"
"""The key of the total."""


@dataclass
class Total:
    amount: int = 0


def add(amount: int) -> Callable[[Draft[Total]], int]:
    """Return the function of an update that adds to the total, and returns the new amount."""

    def function(draft: Draft[Total]) -> int:
        total = draft.setdefault(KEY, Total())
        total.amount += amount
        return total.amount

    return function


def amount_in(replica: Replicated[Total]) -> int:
    """Return the amount that the replica shows."""
    return replica[KEY].amount


@asynccontextmanager
async def registered(client: Client, path: str, key: str = "one", **options: Any) -> AsyncIterator[Replicated[Total]]:
    """Open a replica, and register a record in it."""
    async with client.replicated(path, Total) as totals, totals.register(key, Total(), **options):
        yield totals
