"""One process's replica of a state machine. `coord_client.recipes.replicated` describes its guarantees.

A replica has three background tasks:

    follow   reads the log and applies its entries; it loads a snapshot if the next entry was deleted
    write    appends the submitted commands, one batch at a time; the next batch grows meanwhile
    save     stores a snapshot if one is due after an entry of this replica

If a batch gets the next position that the replica needs, `write` applies it at once. So a command of the only active
replica takes one round trip.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from inspect import iscoroutinefunction
from typing import Any, Final, Generic, Protocol, TypeVar

import anyio

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Check
from coord_client._runtime.blocks import Block, current_blocks, ended_block, on_behalf_of, refuse_write
from coord_client._runtime.event_loop import Event, new_event
from coord_client._runtime.misuse import scope_function
from coord_client._runtime.retry import retry_forever
from coord_client._runtime.timeouts import within
from coord_client.recipes._common.background import running
from coord_client.recipes.codec import Codec
from coord_client.recipes.log._log import Log
from coord_client.recipes.log._reader import LogEntry, log_deleted
from coord_client.recipes.replicated import _typed
from coord_client.recipes.replicated._batches import ID_BYTES, MAX_VERSION, decode_head, encode_batch, split_commands
from coord_client.recipes.replicated._comparison import find_difference
from coord_client.recipes.replicated._machine import Machine, MachineSpec, Raised, describe
from coord_client.recipes.replicated._snapshots import Snapshots
from coord_protocol.arguments import require_type
from coord_protocol.errors import (
    ClientClosed,
    CoordError,
    LocalProtocolError,
    LogTruncated,
    MarshallingError,
    OperationTimeout,
    ResultLost,
    StateDiverged,
    UnknownCommand,
)
from coord_protocol.paths import join

C = TypeVar("C")
R = TypeVar("R")
S = TypeVar("S")
C_contra = TypeVar("C_contra", contravariant=True)
R_co = TypeVar("R_co", covariant=True)
S_co = TypeVar("S_co", covariant=True)

MAX_SUBMISSION_BYTES: Final = 128 * 1024
"""Size of the commands in one batch. A larger command gets a batch of its own."""

COMMAND_OVERHEAD_BYTES: Final = 32
"""Bytes that each command counts as in addition to its data. This limits a batch to about 10 ms of applying."""

WARNING_TIMEOUT: Final = 2.0
"""Seconds for which a replica tries to tell the other replicas that their states differ."""


class StateMachine(Protocol[C_contra, R_co]):
    """A state that changes only by commands."""

    def apply(self, command: C_contra, /) -> R_co:
        """Change the state, and return the result for the process that has submitted the command."""


@dataclass(slots=True, eq=False)
class _Submission:
    """A command that a task waits for."""

    data: bytes
    command: Any
    """The command as decoded from `data`, as all other replicas get it."""
    fence: Check | None
    outcome: Any = None


@dataclass(slots=True, eq=False)
class _Batch:
    """Commands of this replica that share an entry of the log. They come from the same blocks, with the same fence."""

    id: bytes
    blocks: tuple[Block, ...]
    fence: Check | None
    appending: anyio.CancelScope = field(default_factory=anyio.CancelScope)
    abandoned: int = 0
    """Number of commands whose callers have stopped waiting after the batch was sent."""
    submissions: dict[_Submission, None] = field(default_factory=dict)
    size: int = 0
    is_sent: bool = False
    is_done: bool = False
    done: Event = field(default_factory=new_event)

    def accepts(self, size: int, blocks: tuple[Block, ...], fence: Check | None) -> bool:
        has_room = not self.is_sent and self.size + size <= MAX_SUBMISSION_BYTES
        return has_room and self.blocks == blocks and self.fence == fence

    def finish(self, outcomes: list[Any]) -> None:
        for submission, outcome in zip(self.submissions, outcomes, strict=True):
            submission.outcome = outcome
        self.is_done = True
        self.done.set()

    def fail(self, error: Exception) -> None:
        if not self.is_done:
            self.finish([Raised(error)] * len(self.submissions))


class Replicated(Generic[S_co]):
    """This process's replica of a state machine. `Client.replicated` opens it, and any number of tasks may use it."""

    def __init__(self, path: str, machine: Machine, commands: Codec[Any], tasks: _Tasks) -> None:
        self.path = path
        """Path below which the log and the snapshots are stored."""
        self._machine = machine
        self._commands = commands
        self._tasks = tasks

    @property
    def state(self) -> S_co:
        """The state after the entries up to `position`. Do not change it.

        The state changes whenever the event loop runs other tasks, and a snapshot may replace the whole object. In a
        thread, the state may change at any time, so use `query` there.
        """
        self._tasks.raise_if_stopped()
        state: S_co = self._machine.state
        return state

    @property
    def position(self) -> int:
        """Position of the last log entry that this replica has applied. An entry has one or more commands."""
        return self._machine.position

    def query(self, read: Callable[[S_co], R]) -> R:
        """Return `read(state)`. No command is applied meanwhile, so `read` should return a copy of what it needs."""
        return read(self.state)

    async def submit(
        self: Replicated[StateMachine[C, R]], command: C, *, fence: Check | None = None, timeout: float | None = None
    ) -> R:
        """Let all replicas apply `command` exactly once. Return the result of `apply`, or raise its exception.

        The call returns when this replica has applied the command. It continues through lost connections and expired
        sessions. After `timeout` seconds it raises `OperationTimeout`; unless the error is `definite`, the command may
        still be applied, once. The same holds after a cancellation.

        A command from the block of a lock is not sent after the loss of that lock. With `fence=held.fence()`, the
        servers also refuse a command that is already on its way. The call then raises `LockLost`.

        Raises `TypeError` if the codec cannot encode the command without a change, and `RequestTooLarge` if the command
        does not fit into a request. Raises `ResultLost` if the command was applied, but this replica was so far behind
        that it has loaded a snapshot instead. For the rare `ConnectionLost`, see `coord_client.recipes.log`.
        """
        require_type("fence", fence, Check, optional=True)
        submission = self._encode(command, fence)
        if timeout is None:
            await self._tasks.submit(submission)
        else:
            await self._submit_within(timeout, submission)
        if type(submission.outcome) is Raised:
            raise submission.outcome.error
        result: R = submission.outcome
        return result

    async def sync(self, *, timeout: float | None = None) -> None:
        """Wait until `state` has every command whose `submit` has returned, in any process.

        The call continues through lost connections. After `timeout` seconds it raises `OperationTimeout`.
        """
        with within(timeout):
            return await self._tasks.catch_up()
        raise OperationTimeout(f"{self.path}: the replica has not caught up in {timeout:g} s", definite=True)

    async def wait(self, position: int, *, timeout: float | None = None) -> None:
        """Wait until this replica has applied the entry at `position`.

        `await bank.wait(bank.position + 1)` waits for the next commands of any process. After `timeout` seconds the
        call raises `OperationTimeout`.
        """
        require_type("position", position, int)
        with within(timeout):
            return await self._tasks.wait_until(lambda: self._machine.position >= position)
        raise OperationTimeout(f"{self.path}: the replica has not reached {position} in {timeout:g} s", definite=True)

    async def _submit_within(self, timeout: float, submission: _Submission) -> None:
        with within(timeout):
            return await self._tasks.submit(submission)
        is_withdrawn = submission.outcome is _WITHDRAWN
        outcome = "it was not sent" if is_withdrawn else "it may still be applied"
        raise OperationTimeout(
            f"{self.path}: no result of a command in {timeout:g} s; {outcome}", definite=is_withdrawn
        )

    def _encode(self, command: object, fence: Check | None) -> _Submission:
        """Encode a command. It is decoded at once, because a command that cannot be decoded would stop all replicas."""
        encode, decode = self._commands
        try:
            data = encode(command)
            require_type("the encoded command", data, bytes)
            decoded = decode(data)
            difference = None if decoded == command else find_difference(command, decoded)
        except Exception as error:  # a codec may raise anything
            raise TypeError(
                f"{self.path}: cannot encode and decode the command: {describe(error)}; use other types in the command,"
                " or pass `commands=Codec(encode, decode)`"
            ) from error
        if difference is not None:
            name = type(command).__name__
            raise TypeError(
                f"{self.path}: encoding would change the command: {name}{difference}; check its annotations"
            )
        return _Submission(data, decoded, fence)


_WITHDRAWN: Final = object()
"""The outcome of a command that was taken out of its batch before the batch was sent."""


class _Tasks:
    """The background tasks of a replica, and the state that they share."""

    def __init__(
        self, client: BaseClient, path: str, machine: Machine, commands: Codec[Any], snapshot_bytes: int
    ) -> None:
        self._client = client
        self._path = path
        self._machine = machine
        self._commands = commands
        self._log = Log(client, join(path, "log"))
        self._reader = self._log.follow()
        self._snapshots = Snapshots(client, path, self._log, snapshot_bytes)
        self._batches: deque[_Batch] = deque()
        """Batches without an outcome. Only the first batch may have been sent."""
        self._wants_snapshot = False
        """Whether the task `save` is to save a snapshot, or is saving one."""
        self._failure: Exception | None = None
        """The reason why the replica has stopped."""
        self._is_failure_reported = False
        self._changed = new_event()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the tasks during the scope, which begins when the replica has caught up with the log."""
        last = await self._log.last()
        await self._load_snapshot()
        async with (
            running(self._client, partial(self._run, self._follow)),
            running(self._client, partial(self._run, self._write)),
            running(self._client, partial(self._run, self._save)),
        ):
            await self.wait_until(lambda: self._machine.position >= last)
            yield
            if not self._is_failure_reported and not self._client.session.is_closed:
                # This wait also raises a failure that no method has reported. Without the wait for the snapshot, the
                # log would grow forever if each process submitted one command and ended.
                await self.wait_until(lambda: not self._wants_snapshot)

    # For the application's tasks.

    def raise_if_stopped(self) -> None:
        if self._failure is not None:
            self._is_failure_reported = True
            raise self._failure

    async def wait_until(self, condition: Callable[[], bool]) -> None:
        """Wait until `condition` holds. Raises the replica's failure."""
        await self._wait_for(lambda: self._failure is not None or condition())
        self.raise_if_stopped()

    async def catch_up(self) -> None:
        self.raise_if_stopped()
        last = await retry_forever(self._log.last)
        await self.wait_until(lambda: self._machine.position >= last)

    async def submit(self, submission: _Submission) -> None:
        """Add a command to the last batch, and wait until the command has an outcome."""
        self.raise_if_stopped()
        if (block := ended_block()) is not None:
            submission.outcome = _WITHDRAWN
            await refuse_write(block)
        size = COMMAND_OVERHEAD_BYTES + len(submission.data)
        batches, blocks = self._batches, current_blocks()
        if not batches or not batches[-1].accepts(size, blocks, submission.fence):
            batches.append(_Batch(self._client.session.rng.randbytes(ID_BYTES), blocks, submission.fence))
            self._notify()
        batch = batches[-1]
        batch.submissions[submission] = None
        batch.size += size
        try:
            await batch.done.wait()
        finally:
            if not batch.is_sent and not batch.is_done:
                del batch.submissions[submission]
                batch.size -= size
                submission.outcome = _WITHDRAWN
            elif batch.blocks and not batch.is_done:
                batch.abandoned += 1
                if batch.abandoned == len(batch.submissions):
                    batch.appending.cancel()  # the callers may release their lock next, so no attempt may follow
        if type(submission.outcome) is Raised and submission.outcome.error is self._failure:
            self._is_failure_reported = True

    # The background tasks.

    async def _run(self, task: Callable[[], Awaitable[None]]) -> None:
        try:
            await task()
        except Exception as error:  # the application's tasks raise it
            self._stop(error)
        finally:
            self._stop(ClientClosed(f"{self._path}: the scope of this replica has ended, or its client was closed"))

    async def _follow(self) -> None:
        while True:
            try:
                entry = await anext(self._reader)
            except LogTruncated as truncated:
                await self._load_snapshot()
                if self._machine.position < truncated.position:
                    raise  # a client has truncated the log by hand
                continue
            try:
                self._apply(entry)
            except StateDiverged as diverged:
                await self._warn_others(diverged.position)
                raise

    async def _warn_others(self, position: int) -> None:
        """Append a batch with only this replica's digest at `position`. It stops the replicas with another digest,
        which could otherwise store their state as a snapshot and truncate the log."""
        data = encode_batch(self._client.session.rng.randbytes(ID_BYTES), self._machine.digests[position], [])
        with suppress(CoordError):
            await self._log.append(data, timeout=WARNING_TIMEOUT)

    async def _write(self) -> None:
        while True:
            await self._wait_for(lambda: bool(self._batches))
            batch = self._batches[0]
            batch.is_sent = True
            if batch.submissions:
                await self._write_batch(batch)
            if self._failure is not None:
                return
            self._batches.popleft()

    async def _write_batch(self, batch: _Batch) -> None:
        machine = self._machine
        data = encode_batch(batch.id, machine.newest_digest, [one.data for one in batch.submissions])
        applied = machine.position
        try:
            with batch.appending:
                position = await on_behalf_of(batch.blocks, partial(self._log.append, data, fence=batch.fence))
        except CoordError as error:
            batch.fail(error)
            return
        if batch.appending.cancelled_caught:
            return
        if position <= applied:
            raise log_deleted(self._log.path)
        self._apply(LogEntry(position, data))
        await self._wait_for(lambda: machine.position >= position)
        if not batch.is_done:
            batch.fail(ResultLost(self._path, position))

    async def _save(self) -> None:
        while True:
            await self._wait_for(lambda: self._wants_snapshot)
            await self._snapshots.save(self._encode_state)
            self._wants_snapshot = False
            self._notify()

    def _encode_state(self) -> tuple[int, bytes]:
        if self._failure is not None:  # the state may be wrong
            raise self._failure
        return self._machine.snapshot()

    def _apply(self, entry: LogEntry) -> None:
        """Apply an entry if it is the next entry that this replica needs."""
        if entry.position != self._machine.position + 1 or self._failure is not None:
            return
        try:
            batch_id, digest = decode_head(entry.data)
            own = self._batches[0] if self._batches and self._batches[0].id == batch_id else None
            if own is None:
                commands = [self._commands.decode(data) for data in split_commands(entry.data)]
            else:
                commands = [submission.command for submission in own.submissions]
        except Exception as error:  # a codec may raise anything
            raise UnknownCommand(self._path, entry.position, describe(error)) from error
        if own is None:
            self._machine.compare(digest)
        outcomes = self._machine.apply(commands)
        self._reader.skip_to(entry.position + 1)
        self._snapshots.count(len(entry.data))
        if own is not None:
            own.finish(outcomes)
            self._wants_snapshot = (
                self._wants_snapshot or self._snapshots.is_due
            )  # a replica that only reads never writes
        self._notify()

    async def _load_snapshot(self) -> None:
        position, data = await self._snapshots.load()
        if position <= self._machine.position:
            return
        try:
            self._machine.restore(position, data)
        except Exception as error:  # a codec may raise anything
            detail = f"{describe(error)}; the class of the state must still accept each field that the snapshot has"
            summary = f"cannot decode the snapshot at position {position}"
            raise MarshallingError(self._path, detail, summary=summary) from error
        self._reader.skip_to(position + 1)
        self._notify()

    def _stop(self, failure: Exception) -> None:
        if self._failure is None:
            self._failure = failure
            while self._batches:
                self._batches.popleft().fail(failure)
            self._notify()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = new_event()

    async def _wait_for(self, condition: Callable[[], bool]) -> None:
        while not condition():
            await self._changed.wait()


@scope_function
async def replicated(
    client: BaseClient,
    path: str,
    initial: Callable[[], S],
    *,
    commands: Codec[Any] | None,
    snapshots: Codec[S] | None,
    snapshot_bytes: int,
    version: int,
) -> AsyncIterator[Replicated[S]]:
    """Open a replica: see `Client.replicated`."""
    require_type("snapshot_bytes", snapshot_bytes, int)
    require_type("version", version, int)
    if not 0 <= version <= MAX_VERSION:
        raise LocalProtocolError(f"{path}: version is {version}; use a number from 0 to {MAX_VERSION}")
    if not callable(initial):
        raise TypeError(f"{path}: pass the class {type(initial).__name__} or a function, not an object of that class")
    state = initial()
    kind = type(state)
    apply = getattr(state, "apply", None)
    if not callable(apply) or iscoroutinefunction(apply):
        raise TypeError(f"{path}: {kind.__name__} needs a method `def apply(self, command)`, without `async`")
    spec = MachineSpec(snapshots or _typed.codec_for_state(kind), snapshots is None, version)
    commands = commands or _typed.codec_for_commands(kind)
    machine = Machine(path, state, spec)
    tasks = _Tasks(client, path, machine, commands, snapshot_bytes)
    async with tasks.running():
        yield Replicated(path, machine, commands, tasks)
