"""Bugs that never give a lock two holders, but keep the work under it from getting done."""

import pytest

from coord_client._session import session_task
from coord_client._session.connection import Connection
from coord_client.recipes._common.contender import OwnContender, _Status, read_first_contender
from coord_client.recipes.holding import Held, _requirements
from tests.sim import scenarios
from tests.sim.bugs.registry import bug
from tests.sim.checks.liveness import FREE_LOCK_IS_GRANTED, HOLDER_KEEPS_ITS_LOCK


def _give_up_in_several_steps(patch: pytest.MonkeyPatch) -> None:
    """Make a caller that gives up read the holder's name, and only then delete its znode."""
    ask = OwnContender._ask_server

    async def ask_and_stay(self: OwnContender, *, is_last_try: bool) -> _Status:
        status = await ask(self, is_last_try=False)
        if is_last_try and status is _Status.WAITING:
            await read_first_contender(self._client, self.lock_path)
            return _Status.GAVE_UP
        return status

    patch.setattr(OwnContender, "_ask_server", ask_and_stay)


@bug(scenarios.OVERLOADED_LOCK, FREE_LOCK_IS_GRANTED, is_slow=True)
def failed_try_lock_enters_the_queue(patch: pytest.MonkeyPatch) -> None:
    """Each refused try-lock makes the next one fail."""
    _give_up_in_several_steps(patch)


@bug(scenarios.OVERLOADED_LOCK_WITH_TIMEOUT, FREE_LOCK_IS_GRANTED, is_slow=True)
def timed_out_waiter_stays_in_the_queue(patch: pytest.MonkeyPatch) -> None:
    """The lock is granted only to callers that have already given up."""
    _give_up_in_several_steps(patch)


@bug(scenarios.HOLDERS_IN_LONG_OUTAGE, FREE_LOCK_IS_GRANTED)
def lost_lock_keeps_its_znode(patch: pytest.MonkeyPatch) -> None:
    """A lost lock from `acquire` blocks its successors if its session has survived."""

    async def do_nothing(self: Held) -> None:
        pass

    patch.setattr(Held, "_free_after_loss", do_nothing)


@bug(scenarios.HOLDERS_AT_FROZEN_SERVER, HOLDER_KEEPS_ITS_LOCK, is_slow=True)
def margin_leaves_no_time_for_another_server(patch: pytest.MonkeyPatch) -> None:
    """A margin of up to half the session timeout ends the lock while the client still waits for a silent server."""
    patch.setattr(_requirements, "max_margin_share", lambda drift: 0.5)


@bug(scenarios.HOLDERS_AT_STALLED_DISK, HOLDER_KEEPS_ITS_LOCK, is_slow=True)
def holder_stays_at_a_server_that_answers_only_reads(patch: pytest.MonkeyPatch) -> None:
    """The reply to a read makes a holder wait for its ping until the lock is lost."""
    patch.setattr(session_task, "Connection", lambda hello, now, holds_grant: Connection(hello, now))
