"""Run a scenario repeatedly. In each run, the connection breaks at a different write."""

from collections.abc import Awaitable, Callable
from typing import Final

import anyio
import pytest

from coord_protocol.jute import Record
from coord_protocol.numbering import NUMBERED_WRITES
from coord_protocol.requests import OpCode
from tests.client.backends import backend_of, on_both_backends
from tests.client.inline_server import Action, InlineServer

WRITES: Final = NUMBERED_WRITES
MAX_WRITES: Final = 60  # per scenario
CUTS: Final = (Action.CUT_BEFORE, Action.CUT_AFTER)


class AtWrite:
    """A script that applies `action` to the write number `position`, counted from 0, and serves all other requests."""

    def __init__(self, action: Action, position: int) -> None:
        self.action = action
        self.position = position
        self.writes = 0

    @property
    def is_over(self) -> bool:
        """Whether that write has been received."""
        return self.writes > self.position

    def __call__(self, opcode: OpCode, _: Record | None) -> Action:
        if opcode not in WRITES:
            return Action.SERVE
        self.writes += 1
        return self.action if self.writes == self.position + 1 else Action.SERVE


def at_every_write(story: Callable[[InlineServer], Awaitable[None]]) -> Callable[..., None]:
    """Create a test from a scenario. It must succeed whichever write, or reply to a write, is lost.

    The backends alternate: for each write, one backend loses the request, and the other backend loses the reply.
    """

    @pytest.mark.parametrize("action", CUTS)
    def run(action: Action) -> None:
        for position in range(MAX_WRITES):
            server = InlineServer()
            server.on_request = fault = AtWrite(action, position)

            async def run_with_server(server: InlineServer = server) -> None:
                await story(server)

            on_both_backends(run_with_server)(backend_of(position + CUTS.index(action)))
            if not fault.is_over:
                assert position > 0, "a story without a write"
                return
        raise AssertionError("the story never ends")

    run.__name__ = getattr(story, "__name__", "")
    run.__doc__ = story.__doc__
    return run


def partition_at_next_append(server: InlineServer, action: Action) -> anyio.Event:
    """Treat the next transaction with `action`, and put the client "away" behind a partition at that moment."""
    happened = anyio.Event()

    def on_request(opcode: OpCode, _: Record | None) -> Action:
        if opcode != OpCode.MULTI or happened.is_set():
            return Action.SERVE
        happened.set()
        server.partitioned.add("away")
        return action

    server.on_request = on_request
    return happened
