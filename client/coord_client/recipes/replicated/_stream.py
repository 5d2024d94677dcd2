"""The stream of applied commands.

A side effect usually depends on a command's result, and the log has no results. So a stream applies the commands to a
state of its own, beginning at a snapshot. A slow consumer then delays no `submit`, and needs no buffer.
"""

from collections import deque
from contextlib import suppress
from functools import partial
from typing import Any, Generic, NamedTuple, TypeVar

from coord_client._operations.transaction import Check, Set
from coord_client._runtime.retry import retry_forever
from coord_client._runtime.streams import Stream
from coord_client.recipes._common import fenced
from coord_client.recipes._common.recovery import read_current
from coord_client.recipes.replicated._batches import decode_batch
from coord_client.recipes.replicated._consumers import Cursor, consumer_path, read_cursor
from coord_client.recipes.replicated._machine import Machine, Raised
from coord_client.recipes.replicated._snapshots import Snapshots
from coord_client.recipes.replicated._tasks import Tasks
from coord_protocol.errors import HistoryChanged, LogTruncated, NodeExists, NoNode

C = TypeVar("C")
R = TypeVar("R")


class Applied(NamedTuple, Generic[C, R]):
    """A `command` that the replicas have applied. Its `position` and `offset` together identify it."""

    position: int
    """Position of the command's entry in the log."""
    offset: int
    """Number of commands before it in that entry."""
    command: C
    result: R | None
    """The result of `apply`; None if `apply` has raised an exception."""
    error: Exception | None
    """The exception that `apply` has raised, or None."""


class CommandStream(Stream[Applied[C, R]]):
    """An endless iterator over the applied commands, for one task. `Replicated.follow` returns it.

    A cancelled step loses no command.
    """

    def __init__(self, tasks: Tasks, name: str | None, after: int, fence: Check | None) -> None:
        self._tasks = tasks
        self._client = tasks.client
        self._program = tasks.program
        self._znode = None if name is None else consumer_path(tasks.program.path, name)
        self._fence = fence
        self._past = tasks.past
        self._cursor = Cursor(after + 1, 0)
        """The first command that the stream has not returned."""
        self._stored = self._cursor
        """The cursor in the consumer's znode."""
        self._snapshots = Snapshots(tasks.client, tasks.program.path)
        self._machine: Machine | None = None
        self._reader = tasks.log.follow()
        self._ready: deque[Applied[Any, Any]] = deque()

    async def __anext__(self) -> Applied[C, R]:
        self._tasks.raise_if_stopped()
        try:
            self._past.require(self._program.path)
            with self._past.pinned(self._program.path):
                return await self._next()
        except HistoryChanged:
            await self._tasks.wait_loaded()  # so that the caller can open a new stream at once
            raise

    async def _next(self) -> Applied[C, R]:
        if self._machine is None:
            await retry_forever(self._read_cursor)
            self._machine = await self._load()
        while not self._ready:
            self._cursor = max(self._cursor, Cursor(self._machine.position + 1, 0))
            await self._store_cursor()
            try:
                await self._apply_next(self._machine)
            except LogTruncated as truncated:
                self._machine = await self._load()
                if self._machine.position < truncated.position:
                    raise
        await self._store_cursor()
        applied = self._ready.popleft()
        self._cursor = Cursor(applied.position, applied.offset + 1)
        return applied

    async def _read_cursor(self) -> None:
        """Read the stored cursor of a stream that has a name. Create its znode if that znode does not exist."""
        while self._znode is not None:
            with suppress(NoNode):
                read = partial(read_cursor, self._client, self._znode)
                self._cursor = self._stored = await read_current(self._client, self._znode, read)
                return
            with suppress(NodeExists):
                await self._snapshots.add_consumer(self._znode, self._cursor, self._fence)

    async def _store_cursor(self) -> None:
        if self._znode is not None and self._cursor != self._stored:
            write = Set(self._znode, self._cursor.encode())
            await retry_forever(partial(fenced.write, self._client, write, self._fence))
            self._stored = self._cursor

    async def _load(self) -> Machine:
        snapshot = await self._snapshots.load(before=self._cursor.position)
        machine = await self._program.restore(snapshot or self._program.initial)
        self._reader.skip_to(machine.position + 1)
        return machine

    async def _apply_next(self, machine: Machine) -> None:
        await self._tasks.wait_for(machine.position + 1, self._past)
        position, data = await anext(self._reader)
        batch = decode_batch(data)
        outcomes = machine.apply(batch)
        if position < self._cursor.position:
            return
        commands = self._program.decode_commands(position, batch)  # again, because `apply` may keep or change them
        for (offset, command), outcome in zip(commands.items(), outcomes, strict=True):
            if (position, offset) >= self._cursor:
                result, error = (None, outcome.error) if type(outcome) is Raised else (outcome, None)
                self._ready.append(Applied(position, offset, command, result, error))
