"""Bugs of the queue, in the server and in the client."""

import pytest

from coord.core.frontend.handlers.consumers import ConsumerWakeups
from coord.core.state.log.command_bodies import Claim, Settle
from coord.core.state.queues import queue_operations
from coord.core.state.znodes import multi
from coord.core.state.znodes.transaction import Transaction
from coord_client.recipes.queue._claims import Claims
from coord_protocol.errors import Code
from coord_protocol.queues import Settlement
from tests.sim import scenarios
from tests.sim.bugs.registry import bug
from tests.sim.programs.once import CONSUMED, ONE_CLAIM


@bug(scenarios.JOBS, "never too many believers of one lock", ONE_CLAIM, is_slow=True)
def claim_gives_a_held_item(patch: pytest.MonkeyPatch) -> None:
    """Two consumers work on one item."""
    choose = queue_operations._choose

    def held_first(transaction: Transaction, request: Claim) -> str | None:
        items = transaction.tree.indexes.queues.directories.get(request.path)
        return min(items.held) if items is not None and items.held else choose(transaction, request)

    patch.setattr(queue_operations, "_choose", held_first)


@bug(scenarios.JOBS, CONSUMED, is_slow=True)
def failed_item_is_deleted(patch: pytest.MonkeyPatch) -> None:
    """An item is lost if its consumer fails."""
    settle = queue_operations.settle

    def always_consume(transaction: Transaction, request: Settle) -> Code | None:
        return settle(transaction, Settle(request.path, Settlement.CONSUME, 0, ""))

    patch.setitem(multi._OPERATIONS, Settle, always_consume)


@bug(scenarios.MAIL, CONSUMED, is_slow=True)
def consumed_item_returns_once(patch: pytest.MonkeyPatch) -> None:
    """An item is consumed twice."""
    settle = queue_operations.settle

    def retry_first(transaction: Transaction, request: Settle) -> Code | None:
        item = transaction.tree.znodes.get(request.path.rpartition("/")[0])
        is_first = item is not None and item.attempts == 1 and request.how is Settlement.CONSUME
        return settle(transaction, Settle(request.path, Settlement.RETRY, 0, "") if is_first else request)

    patch.setitem(multi._OPERATIONS, Settle, retry_first)


@bug(scenarios.MAIL, CONSUMED, is_slow=True)
def consumers_are_not_woken(patch: pytest.MonkeyPatch) -> None:
    """Consumers sleep although an item is free."""
    patch.setattr(ConsumerWakeups, "_wake", lambda self, directory, count: None)


@bug(scenarios.MAIL, CONSUMED, is_slow=True)
def delay_never_ends(patch: pytest.MonkeyPatch) -> None:
    """A delayed item is never due."""
    patch.setattr(queue_operations, "_due_after", lambda tree, delay_ms: tree.clock_ms + delay_ms * 10**6)


@bug(scenarios.JOBS, CONSUMED, is_slow=True)
def claim_of_a_cancelled_take_stays(patch: pytest.MonkeyPatch) -> None:
    """No consumer gets the item until the session of the cancelled take ends."""

    async def keep(*_: object) -> None:
        pass

    patch.setattr(Claims, "_undo", keep)
