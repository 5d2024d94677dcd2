"""One process's replica of a state machine. `coord_client.recipes.replicated` describes its guarantees."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import Any, Generic, Protocol, TypeVar

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Check
from coord_client._runtime.misuse import scope_function
from coord_client._runtime.timeouts import waiting, within
from coord_client.recipes.codec import Codec
from coord_client.recipes.replicated._machine import Program, Raised
from coord_client.recipes.replicated._stream import CommandStream
from coord_client.recipes.replicated._tasks import WITHDRAWN, Submission, Tasks
from coord_protocol.arguments import require_type
from coord_protocol.errors import LocalProtocolError, OperationTimeout

C = TypeVar("C")
R = TypeVar("R")
S = TypeVar("S")
C_contra = TypeVar("C_contra", contravariant=True)
R_co = TypeVar("R_co", covariant=True)
S_co = TypeVar("S_co", covariant=True)


class StateMachine(Protocol[C_contra, R_co]):
    """A state that changes only by commands."""

    def apply(self, command: C_contra, /) -> R_co:
        """Change the state, and return the result for the process that has submitted the command."""


class Replicated(Generic[S_co]):
    """This process's replica of a state machine. `Client.replicated` opens it, and any number of tasks may use it."""

    def __init__(self, tasks: Tasks) -> None:
        self.path = tasks.program.path
        """Path below which the log and the snapshots are stored."""
        self._tasks = tasks

    @property
    def state(self) -> S_co:
        """The state after the entries up to `position`. Do not change it.

        The state changes whenever the event loop runs other tasks, and a snapshot may replace the whole object. In a
        thread, the state may change at any time, so use `query` there.
        """
        self._tasks.raise_if_stopped()
        state: S_co = self._tasks.machine.state
        return state

    @property
    def position(self) -> int:
        """Position of the last log entry that this replica has applied. An entry has one or more commands."""
        return self._tasks.machine.position

    def query(self, read: Callable[[S_co], R]) -> R:
        """Return `read(state)`. No command is applied meanwhile, so `read` should return a copy of what it needs."""
        return read(self.state)

    async def submit(
        self: Replicated[StateMachine[C, R]], command: C, *, fence: Check | None = None, timeout: float | None = None
    ) -> R:
        """Let all replicas apply `command` exactly once. Return the result of `apply`, or raise its exception.

        The call returns when this replica has applied the command. It continues through lost connections. After
        `timeout` seconds it raises `OperationTimeout`; unless the error is `definite`, the command may still be
        applied, once. The same holds after a cancellation, `SessionExpired` and `ConnectTimeout`.

        A command from the block of a lock is not sent after the loss of that lock. With a `fence` from
        `held.fence()`, the servers also refuse a command that is already on its way. The call then raises `LockLost`.

        Raises `TypeError` if the command does not fit the annotations of `apply`, and `RequestTooLarge` if the command
        does not fit into a request. Raises `ResultLost` if the command was applied, but this replica was so far behind
        that it has loaded a snapshot instead.

        Raises `HistoryChanged` if the cluster's past changes during the call. Unless the error is `definite`, the
        restored state may contain the command.
        """
        require_type("fence", fence, Check, optional=True)
        submission = Submission(*self._tasks.program.encode_command(command), fence)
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
        call raises `WaitTimeout`.

        Raises `HistoryChanged` if the cluster's past changes, because positions are then used again. The replica has
        reloaded its state by then.
        """
        require_type("position", position, int)
        with waiting(timeout, f"{self.path}: the replica has not reached {position}"):
            await self._tasks.wait_for(position, self._tasks.past)

    def follow(
        self: Replicated[StateMachine[C, R]],
        name: str | None = None,
        *,
        after: int | None = None,
        fence: Check | None = None,
    ) -> CommandStream[C, R]:
        """Iterate over the applied commands with their results: `async for applied in bank.follow("mailer"): …`.

        With a `name`, the stream continues where the last stream of that name has ended, in any process. A command
        counts as handled when the loop asks for the next command. So a crash repeats at most one command. The log keeps
        all commands that are not handled. `fence` protects the stored progress; see `Held.fence`.

        A stream without stored progress begins after the position `after`, by default after `self.position`. The
        iteration raises `LogTruncated` if the log no longer has the next command, and `HistoryChanged` if the cluster's
        past has changed.

        The stream keeps a second copy of the state in memory.
        """
        require_type("name", name, str, optional=True)
        require_type("after", after, int, optional=True)
        require_type("fence", fence, Check, optional=True)
        if name is not None and (not name or "/" in name):
            raise LocalProtocolError(f"{self.path}: the stream's name is {name!r}; use a word without a slash")
        return CommandStream(self._tasks, name, self.position if after is None else max(after, 0), fence)

    async def snapshot(self, *, fence: Check | None = None, timeout: float | None = None) -> None:
        """Save a snapshot now. A process that starts later then needs none of the earlier commands.

        Raises `UnsupportedState`, and the errors of writes, such as `QuotaExceeded`. After `timeout` seconds it raises
        `OperationTimeout`. With a `fence` whose grant has ended (see `Held.fence`), it raises `LockLost`.
        """
        require_type("fence", fence, Check, optional=True)
        with within(timeout):
            return await self._tasks.save_snapshot(fence)
        raise OperationTimeout(f"{self.path}: no snapshot was saved in {timeout:g} s; it may still be saved")

    async def _submit_within(self, timeout: float, submission: Submission) -> None:
        with within(timeout):
            return await self._tasks.submit(submission)
        is_withdrawn = submission.outcome is WITHDRAWN
        outcome = "it was not sent" if is_withdrawn else "it may still be applied"
        raise OperationTimeout(
            f"{self.path}: no result of a command in {timeout:g} s; {outcome}", definite=is_withdrawn
        )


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
    tasks = Tasks(client, await Program.read(path, initial, commands, snapshots), snapshot_bytes, version)
    async with tasks.running():
        yield Replicated(tasks)
