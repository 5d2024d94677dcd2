"""The public class of replicated records. `coord_client.recipes.replicated` describes its guarantees."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, ItemsView, Iterator, KeysView, ValuesView
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar, overload

import anyio

from coord_client._checks import Check
from coord_client._grants.blocks import current_blocks, is_in_cancelled_block, on_behalf_of
from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import fencing
from coord_client._runtime.callbacks import call_application
from coord_client._runtime.event_loop import Mailbox, new_event
from coord_client._runtime.misuse import made_by, scope_function
from coord_client._runtime.retry import repeat_until_closed, retry_forever
from coord_client._runtime.streams import Stream
from coord_client._runtime.timeouts import REPLY_TIMEOUT, RequireAnswer, request_deadline, within
from coord_client._session.session_state import SessionState
from coord_client.recipes._codec import codec_for
from coord_client.recipes._common.background import running
from coord_client.recipes._common.recovery import clean_up
from coord_client.recipes.replicated._batch import Update
from coord_client.recipes.replicated._committer import Committer
from coord_client.recipes.replicated._draft import Attempt, Draft, View, run
from coord_client.recipes.replicated._moment import Snapshot, Stored, decode
from coord_client.recipes.replicated._record_type import RecordType
from coord_client.recipes.replicated._registration import Registration
from coord_protocol.arguments import require_type, wrong_type
from coord_protocol.errors import ClusterReset, NodeExists, OperationTimeout, WaitTimeout

if TYPE_CHECKING:
    from cattrs import Converter

V = TypeVar("V")
R = TypeVar("R")

Keys = set[str]
"""Alias for `set[str]`, because the method `Replicated.set` hides the builtin."""


@made_by("client.replicated(path)")
class Replicated(Generic[V]):
    """This process's replica of a mapping from strings to records; see `coord_client.recipes.replicated`.

    `Client.replicated` opens it, and any number of tasks may use it. It supports `replica[key]`, `in`, `len` and
    iteration. These reads come from memory. Each read of a value returns a new object, so changing that object has no
    effect. It raises `InvalidRecord` if the record cannot be decoded, and `NoAuth` if the client may not read it.

    Two reads may show different moments, unless one task makes them without a pause. `snapshot`, `keys`, `values` and
    `items` show one moment.

    The async client's replica raises `RuntimeError` in other threads. Give such a thread a `snapshot`.
    """

    def __init__(self, *, client: BaseClient, record_type: RecordType[V]) -> None:
        self.path: str = record_type.path
        """Path of the znode whose children are the records."""
        self._client = client
        self._type = record_type
        self._committer = Committer(client, self.path, self._on_changed)
        self._streams: list[_KeyChanges] = []
        self._moved = new_event()
        """Set at the next change or failure of the replica, and at its end."""
        self._is_open = True
        self._is_in_function = False

    # Reads.

    def __getitem__(self, key: str) -> V:
        """Return the record of `key`. Raises `KeyError`."""
        require_type("key", key, str)
        return decode(self._type, key, self._records()[key])

    @overload
    def get(self, key: str) -> V | None: ...
    @overload
    def get(self, key: str, default: R) -> V | R: ...
    def get(self, key: str, default: R | None = None) -> V | R | None:
        """Return the record of `key`, or `default` if there is no such record."""
        if key not in self:
            return default
        return self[key]

    def __contains__(self, key: str) -> bool:
        require_type("key", key, str)
        return key in self._records()

    def __len__(self) -> int:
        return len(self._records())

    def __iter__(self) -> Iterator[str]:
        """Iterate over a copy of the keys."""
        return iter(list(self._records()))

    def snapshot(self) -> Snapshot[V]:
        """Return all records at this moment. The call copies one reference for each record."""
        return Snapshot(self._type, self._records().copy())

    def keys(self) -> KeysView[str]:
        """Return the keys of a new `snapshot`."""
        return self.snapshot().keys()

    def values(self) -> ValuesView[V]:
        """Return the records of a new `snapshot`."""
        return self.snapshot().values()

    def items(self) -> ItemsView[str, V]:
        """Return the keys and records of a new `snapshot`."""
        return self.snapshot().items()

    @property
    def is_live(self) -> bool:
        """Whether the replica gets each change as soon as its server has that change.

        This is False without a connection, after a pause of the process that the session may not have survived, and
        until the replica has all changes that it has missed.
        """
        committer, session = self._committer, self._client.session
        session.require_own_loop()
        is_connected = self._client.state is SessionState.CONNECTED and not session.is_closed
        is_following = is_connected and committer.replica.is_caught_up and committer.failure is None
        return is_following and anyio.current_time() < session.deadline

    async def sync(self, *, timeout: float | None = None) -> None:
        """Wait until the replica shows all writes that were committed before this call, by any client.

        Raises `OperationTimeout` after `timeout` seconds.
        """
        await self.update(lambda _: None, timeout=timeout)

    async def wait(self, condition: Callable[[Snapshot[V]], object], *, timeout: float | None = None) -> Snapshot[V]:
        """Wait until `condition` is true for a snapshot, and return that snapshot. Moments may be skipped.

        Each snapshot has all writes that were committed before this call. The call continues through lost connections.

        After `timeout` seconds, the call syncs and checks the condition one last time. It then raises `WaitTimeout`, or
        `OperationTimeout` if no server answers. Raises `NoAuth` if the client may no longer read the records.
        """
        self._records()
        try:
            with request_deadline(timeout, self.path) as deadline:
                if (snapshot := await self._wait_until(condition, deadline)) is not None:
                    return snapshot
        except OperationTimeout:
            if self._committer.replica.answered_at <= deadline:
                raise
            raise WaitTimeout(f"{self.path}: the replica is still loading the records after {timeout:g} s") from None
        raise WaitTimeout(f"{self.path}: the condition has not become true in {timeout:g} s")

    async def _wait_until(self, condition: Callable[[Snapshot[V]], object], deadline: float) -> Snapshot[V] | None:
        """Return the first snapshot that meets `condition`; None if a sync ends after `deadline` without one."""
        needs_sync = True
        while True:
            if needs_sync:
                await retry_forever(self.sync)  # also raises the error of a replica that has failed or ended
            if call_application(condition, snapshot := self.snapshot()):
                return snapshot
            if needs_sync and anyio.current_time() >= deadline:
                return None
            with anyio.CancelScope(deadline=deadline):
                await self._moved.wait()
            needs_sync = anyio.current_time() >= deadline or not self.is_live

    @scope_function
    async def changes(self) -> AsyncIterator[Stream[Keys]]:
        """`async with replica.changes() as changes: async for keys in changes: …`

        The first step yields all keys. Each further step waits for changes, and yields the keys that were written or
        deleted since the previous step. So a slow reader skips moments, and misses no key.
        """
        stream = _KeyChanges(set(self._records()), self._client.session.require_answer)
        with stream.subscribed(self._streams, is_closed=self._client.session.is_closed):
            yield stream

    # Writes.

    async def update(
        self, function: Callable[[Draft[V]], R], *, fence: Check | None = None, timeout: float | None = None
    ) -> R:
        """Call `function` with a `Draft`, commit its changes atomically, and return its result.

        The function runs again after a conflict. If it raises an exception, nothing changes, and this call raises that
        exception. The replica shows the update when the call returns. `fence`: see `Held.fence`.

        Raises `InvalidRecord` for a value that would not be read again as an equal value. Raises `RequestTooLarge` if
        the changed records and all keys that were read exceed one request, which is 1 MiB by default.

        The call continues through lost connections. It raises `OperationTimeout` after `timeout` seconds, or after
        the client's `retry_timeout` without a server. An update takes effect once or not at all
        after a cancellation, and after an error that is not `definite`.
        """
        self._records()
        if not callable(function):
            raise wrong_type("function", function, "a function that takes a draft")
        attempt = partial(self._run, copy_context(), function)
        update = Update(attempt, fencing(fence), current_blocks(), new_event())
        with within(timeout) as scope:
            with suppress(ClusterReset):  # the function has not run yet
                await self._client.session.wait_connected()
            await self._committer.submit(update)
        if scope.cancelled_caught:
            outcome = "it may still take effect" if update.is_sent else "it has had no effect"
            problem = f"{self.path}: no result of an update in {timeout:g} s; {outcome}"
            raise OperationTimeout(problem, definite=not update.is_sent)
        assert update.attempt is not None, "a finished update has an outcome"
        if update.attempt.error is not None:
            raise update.attempt.error
        result: R = update.attempt.result
        return result

    async def set(self, key: str, value: V, *, fence: Check | None = None, timeout: float | None = None) -> None:
        """Create or replace the record of `key` by `value`. `update` explains `fence`, `timeout` and the errors."""
        await self.update(lambda draft: draft.update({key: value}), fence=fence, timeout=timeout)

    async def delete(self, key: str, *, fence: Check | None = None, timeout: float | None = None) -> bool:
        """Delete the record of `key`. Return False if it did not exist. `update` explains `fence` and `timeout`."""

        def delete(draft: Draft[V]) -> bool:
            if exists := key in draft:
                del draft[key]
            return exists

        return await self.update(delete, fence=fence, timeout=timeout)

    @scope_function
    async def register(self, key: str, value: V, *, fence: Check | None = None) -> AsyncIterator[None]:
        """`async with servers.register(name, Server(…)): …`: keep `value` as the record of `key` during the block.

        The record is an ephemeral znode. If the process dies, the servers delete the record when its session expires.
        A running process creates a deleted record again, with the latest value that this replica has written to `key`.
        It logs a warning if that is refused. The block is never cancelled, because a registration excludes no other
        process. After a normal exit with a connection, this replica no longer has the record.

        The call replaces another process's registration of `key`, which is usually from before a restart. Raises
        `NodeExists` if `key` has an ordinary record, and `ValueError` if this replica has registered `key` already.

        While another process has replaced this registration, an update that writes `key` raises `NodeExists`.

        With a `fence` (see `Held.fence`), the record is created only while that grant holds, also by an update.
        """
        require_type("key", key, str)
        self._records()
        if is_in_cancelled_block():
            await anyio.lowlevel.checkpoint()
        registered = self._committer.registered
        if key in registered:
            raise ValueError(f"{self.path}: this replica has registered {key!r} already; change the record with `set`")
        registration = Registration(self._client, self.path, key, self._type.encode(key, value), fencing(fence))
        registered[key] = registration
        try:
            await registration.begin()
            await self.sync()
            keep = partial(on_behalf_of, current_blocks(), registration.keep)
            async with running(self._client, partial(repeat_until_closed, keep)):
                yield
        finally:
            del registered[key]
            await clean_up(self._client, registration.end)
        with anyio.move_on_after(REPLY_TIMEOUT):  # the deletion has fired the replica's watch, so this takes one read
            while self.is_live and (stored := self._records().get(key)) and stored.mzxid <= registration.deleted_mzxid:
                await self._moved.wait()

    def __repr__(self) -> str:
        return f"<replica of {self.path}>"

    def _records(self) -> dict[str, Stored]:
        """Return the records of the current moment. Raises `RuntimeError` if the caller may not use them."""
        self._client.session.require_own_loop()  # another thread would see a part of an update
        if not self._is_open:
            raise RuntimeError(f"{self.path}: the replica was used outside of its scope; open it again")
        if self._is_in_function:
            raise RuntimeError(f"{self.path}: the function of an update must use its draft, not the replica")
        return self._committer.replica.moment.records

    def _run(self, context: Context, function: Callable[[Draft[V]], Any], view: View) -> Attempt:
        """Run a function with the context variables of its caller, such as the precision of decimals."""
        self._is_in_function = True
        try:
            attempt = context.run(run, function, self._client, self._type, view)
        finally:
            self._is_in_function = False
        # The commit checks the mzxid of each written key, so these owners cannot change before it.
        attempt.owners = {
            key: view.moment.owners.get(key) for key in attempt.writes if key in self._committer.registered
        }
        for key, owner in attempt.owners.items():
            if owner not in (None, self._client.session_id):
                cause = "another process has replaced this registration; leave the block of `register`"
                attempt.error, attempt.writes, attempt.jobs = NodeExists(self._type.path_of(key), cause), {}, []
        return attempt

    def _on_changed(self, keys: Keys) -> None:
        for stream in self._streams:
            stream.add(keys)
        self._moved.set()
        self._moved = new_event()

    async def _follow(self) -> None:
        try:
            await self._committer.run()
        finally:
            self._moved.set()
            for stream in self._streams:
                stream.close()


@scope_function
async def replicated(
    client: BaseClient, path: str, kind: object, converter: Converter | None
) -> AsyncIterator[Replicated[Any]]:
    """Open a replica: see `Client.replicated`."""
    mapping = Replicated(client=client, record_type=RecordType(path, codec_for(path, kind, converter)))
    replica = mapping._committer.replica
    try:
        await replica.catch_up()
        async with running(client, mapping._follow):
            with client.session.copies.including(mapping._committer, path):
                yield mapping
    finally:
        mapping._is_open = False
        replica.unload()


class _KeyChanges(Mailbox[Keys]):
    """The keys that have changed since the previous step of one reader. Its one item grows, so it never overflows."""

    def __init__(self, keys: Keys, require_answer: RequireAnswer) -> None:
        super().__init__(1, require_answer)
        self.put(keys)

    def add(self, keys: Keys) -> None:
        if self._items:
            self._items[0] |= keys
        elif keys:
            self.put(keys.copy())
