"""Share partitions among workers, so that each partition has at most one owner at a time.

    async def consume(partition: Partition[int]) -> None:
        while not partition.should_stop():
            ...                                 # handle one record
        ...                                     # save the offset; the next owner waits for this function

    async with client.partitions("/orders", range(64)).running(consume):
        ...                                     # the rest of the program

A worker gets only partitions of its own list, and each partition that any worker lists gets an owner. The shares are as
even as the lists allow: with equal lists, they differ by at most one partition. When a worker joins or leaves, as few
partitions as possible move, and the other partitions keep running. Kafka's cooperative sticky assignor does the same
(KIP-429).

After a lost session, a worker joins again. In a graceful shutdown, a worker leaves the group at once, and each
partition moves as soon as its own function has ended.

kazoo's `SetPartitioner` has a different layout, and cannot share a path with this recipe.
"""

# The recipe has these znodes below its path:
#
#     workers/…               the workers, in a queue as for a lock. The first worker writes the assignment
#     lists/…                 JSON: the partitions that a worker lists. The znode is ephemeral, and is never changed
#     assignment              JSON: the partitions of each worker. It stays after the last worker has left
#     owners/<partition>/…    a lock for each partition
#
# Only the locks exclude a second owner. A worker releases a partition when the assignment has moved it, and the next
# owner waits for that release, so a stale or wrong assignment can delay a partition, but cannot give it two owners.

import json
import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, ExitStack, suppress
from functools import partial
from typing import Any, Final, NamedTuple, NoReturn

import anyio
from anyio.abc import TaskGroup

from coord_client._checks import Check
from coord_client._grants.grant import GrantKind, require_grace_period
from coord_client._grants.leftovers import wait_for_leftovers
from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Create, Op, Set
from coord_client._runtime.concurrency import for_each
from coord_client._runtime.logs import log
from coord_client._runtime.misuse import made_by
from coord_client._runtime.retry import retry_forever
from coord_client._session.watches import Watch
from coord_client.recipes._assignment import assign
from coord_client.recipes._common.background import in_background, in_foreground
from coord_client.recipes._common.contender import EXCLUSIVE, READER, OwnContender
from coord_client.recipes._common.recovery import read_or_watch, retry_until_there_is_room
from coord_client.recipes._common.runner import Runner, keep_running, require_async, takes_work
from coord_client.recipes.holding import Held, Role
from coord_client.recipes.holding._requirements import require_margin
from coord_protocol.arguments import wrong_type
from coord_protocol.errors import BadVersion, NodeExists, NoNode, RequestTooLarge
from coord_protocol.locks import Mark
from coord_protocol.paths import is_valid_path, join, validate_path

_NAME_FORMAT: Final = EXCLUSIVE["kazoo"]._replace(recipe_mark=Mark.PARTITION)

_match_list_name = re.compile(rf"([0-9a-f]{{32}}){READER.marker}([0-9]+)").fullmatch
"""A list's znode is a reader of a lock without writers, so it never waits. Its name begins with the worker's id."""


class Partition[Id: (int, str)](Held):
    """A partition that this worker owns. Its token is higher than the token of every earlier owner of the partition."""

    def __init__(self, partition: Id, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.id: Id = partition
        """The partition, as it was passed to `Client.partitions`."""


@made_by("client.partitions(path, ids)")
class Partitioner[Id: (int, str)]:
    """One worker of a group that shares partitions. `Client.partitions` returns it."""

    def __init__(
        self, *, client: BaseClient, path: str, ids: Iterable[Id], name: str | None, margin: float, grace_period: float
    ) -> None:
        validate_path(path)
        require_grace_period(grace_period)
        require_margin(client, margin)
        self.path = path
        """Path of the group."""
        self.name = client.name if name is None else name
        """Name of this worker, as other clients see it."""
        self._partitions: dict[str, Id] = _index_partitions(path, ids)
        self._client = client
        self._margin = margin
        self._grace_period = grace_period
        self._workers_path = join(path, "workers")
        self._lists_path = join(path, "lists")
        self._assignment_path = join(path, "assignment")

    def __repr__(self) -> str:
        return f"<partitioner at {self.path}: {len(self._partitions)} partitions>"

    @takes_work
    async def run(self, work: Callable[[Partition[Id]], Awaitable[object]]) -> NoReturn:
        """Join the group, and call a function for each partition that this worker gets, until this call is interrupted.

        The calls run concurrently. If a partition moves, or if this call is cancelled (in a thread: Ctrl-C), `work`
        gets a graceful shutdown, during which it still owns the partition: see `Grant`. A loss stops it like the block
        of a lock. This call continues through connection loss, session expiry, and a full quota or disk.

        If `work` returns, the worker keeps the partition. If it raises an error, the error is logged, and `work` is
        called again after a pause, so one bad partition does not stop the others.

        Arguments:

        - `work`: the function to call. Its only argument is the `Partition`.

        Raises:

        - `ClientClosed`: the client was closed.
        - `NoAuth`: the client may not use the group's znodes.
        - `RequestTooLarge`: the list of partitions does not fit into a request.
        """
        require_async(self.path, work)
        await in_foreground(self._client, self.path, GrantKind.ROLE, partial(self._take_part, work))

    @takes_work
    def running(self, work: Callable[[Partition[Id]], Awaitable[object]]) -> AbstractAsyncContextManager[None]:
        """Take part in the group in the background: call `run` with `work` during a `with` block, and log its errors.

            async with client.partitions("/orders", range(64)).running(consume):
                ...  # the rest of the program

        The end of the block is a graceful shutdown: the worker leaves the group, and waits for all calls to `work`.
        """
        require_async(self.path, work)
        return in_background(self._client, self.path, GrantKind.ROLE, partial(self._take_part, work))

    # All workers.

    async def _take_part(self, work: Callable[[Partition[Id]], Awaitable[object]], _: Runner) -> NoReturn:
        """Work as a member of the group until this call is cancelled. This is the loop of `run` and `running`."""
        require_margin(self._client, self._margin)  # before this worker takes partitions from the other workers
        tasks = anyio.create_task_group()
        share = _Share(tasks, partial(self._own_partition, work))
        try:
            async with tasks:
                self._join(tasks, share)
        except BaseExceptionGroup as group:
            errors = group.split(anyio.get_cancelled_exc_class())[1]  # during a stop, trio adds its cancellations
            if not isinstance(errors, ExceptionGroup):
                raise
            raise errors.exceptions[0] from None
        finally:
            if share.exit_request is not None:
                raise share.exit_request
        raise AssertionError("the tasks do not return")

    def _join(self, tasks: TaskGroup, share: _Share[Id]) -> None:
        """Start the tasks of a member of the group. If they are cancelled, they leave without waiting for `share`."""
        membership = OwnContender(self._client, self._workers_path, _NAME_FORMAT, self.name)
        worker_id = membership.unique_id  # stays the same in later sessions
        own_list = _encode(list(self._partitions))
        list_znode = OwnContender(self._client, self._lists_path, READER, own_list, worker_id)
        list_cache: dict[str, bytes] = {}

        tasks.start_soon(self._repeat_then_delete, list_znode, partial(_publish_list, list_znode))
        tasks.start_soon(self._repeat_then_delete, membership, partial(self._assign_when_first, membership, list_cache))
        tasks.start_soon(self._repeat_forever, partial(self._follow_assignment, worker_id, share))

    async def _repeat_forever(self, step: Callable[[], Awaitable[None]]) -> None:
        while True:
            await retry_until_there_is_room(self._client, partial(retry_forever, step))

    async def _repeat_then_delete(self, znode: OwnContender, step: Callable[[], Awaitable[None]]) -> None:
        """Like `_repeat_forever`, and delete `znode` at the end."""
        try:
            await self._repeat_forever(step)
        finally:
            await znode.delete_znode()

    async def _follow_assignment(self, worker_id: str, share: _Share[Id]) -> None:
        """Adjust the running partitions to the assignment, and wait until the assignment changes."""
        assignment, _, watch = await self._read_assignment()
        try:
            assigned_names = assignment.get(worker_id, [])
            share.update([self._partitions[name] for name in assigned_names if name in self._partitions])
            await watch.wait()
        finally:
            watch.cancel()

    async def _own_partition(self, work: Callable[[Partition[Id]], Awaitable[object]], partition: Id) -> None:
        """Run `work` under the partition's lock, until this call is cancelled."""

        async def work_and_keep(owned: Partition[Id]) -> None:
            call = partial(_call_after_leftovers, work, owned)
            await keep_running(self._client.session.backend, owned.path, call, owned.should_stop, owned.sleep)
            if not owned.should_stop():
                log.info("%s: the work has returned, and this worker keeps the partition", owned.path)
            await owned.wait_for_stop()

        role = Role(
            client=self._client,
            path=join(self.path, f"owners/{partition}"),
            name_format=_NAME_FORMAT,
            make_held=partial(Partition, partition),
            name=self.name,
            timeout=None,
            margin=self._margin,
            grace_period=self._grace_period,
        )
        await role.run(work_and_keep)

    async def _read_assignment(self) -> tuple[dict[str, list[str]], int | None, Watch]:
        """Return the assignment, the version of its znode or None, and a watch."""
        znode, watch = await read_or_watch(self._client, self._client.get_and_watch, self._assignment_path)
        if znode is None:
            return {}, None, watch
        return _decode_assignment(znode.data), znode.stat.version, watch

    # The first worker.

    async def _assign_when_first(self, membership: OwnContender, list_cache: dict[str, bytes]) -> None:
        """Wait until this worker is the first. Then correct the assignment, or wait until it may need a correction."""
        await membership.wait_until_granted()

        with ExitStack() as watches:
            old_assignment, version, assignment_changed = await self._read_assignment()
            watches.callback(assignment_changed.cancel)
            znodes, workers_changed = await read_or_watch(
                self._client, self._client.get_children_and_watch, self._lists_path
            )
            watches.callback(workers_changed.cancel)
            lists = await self._read_lists(znodes or [], list_cache)

            new_assignment = assign(lists, old_assignment) if lists else old_assignment
            if new_assignment != old_assignment:
                try:
                    await self._write_assignment(membership, new_assignment, version)
                    return
                except RequestTooLarge as error:  # if this worker left, the next worker would fail in the same way
                    log.error("%s: the workers list too many partitions, so none moves: %s", self.path, error)

            # Wait for the first of the three watches.
            with anyio.CancelScope() as waiting:
                assignment_changed.add_callback(lambda _: waiting.cancel())
                membership.changed.add_callback(lambda _: waiting.cancel())
                await workers_changed.wait()

    async def _read_lists(self, znodes: Sequence[str], cache: dict[str, bytes]) -> dict[str, list[str]]:
        """Return each worker's list, oldest first. `cache` keeps the data of the `znodes` between calls."""

        async def read_into_cache(znode: str) -> None:
            with suppress(NoNode):
                data, _ = await self._client.get(join(self._lists_path, znode))
                cache[znode] = data

        # A list never changes, so only new znodes are read.
        entries = _parse_list_names(znodes)
        for deleted_znode in cache.keys() - znodes:
            del cache[deleted_znode]
        await for_each([entry.znode for entry in entries if entry.znode not in cache], read_into_cache)

        lists_by_data = {data: _decode_list(data) for data in set(cache.values())}  # most workers have the same list
        return {entry.worker_id: lists_by_data[cache[entry.znode]] for entry in entries if entry.znode in cache}

    async def _write_assignment(
        self, membership: OwnContender, assignment: Mapping[str, list[str]], version: int | None
    ) -> None:
        """Store the assignment, unless its znode has changed since `version` or this worker has left the group."""
        data = _encode(assignment).encode()
        write: Op = (
            Create(self._assignment_path, data) if version is None else Set(self._assignment_path, data, version)
        )
        with suppress(NoNode, NodeExists, BadVersion):  # the caller reads everything again
            await self._client.transaction(Check(membership.path), write)


async def _call_after_leftovers[Id: (int, str)](
    work: Callable[[Partition[Id]], Awaitable[object]], owned: Partition[Id]
) -> None:
    """Call `work` once the leftovers of its previous call have ended. Unlike a leader, it keeps its grant meanwhile."""
    leftovers = owned._grant.work.leftovers
    if leftovers.are_running():
        await wait_for_leftovers(owned._grant, owned.sleep, is_pointless=owned.should_stop, next_step="starting again")
        if owned.should_stop():
            return
    leftovers.record_outcome(None)
    try:
        await owned._client.session.backend.call_work(work, owned)
    except BaseException as error:
        leftovers.record_outcome(error)
        raise


class _Share[Id: (int, str)]:
    """The tasks of the partitions that are assigned to this worker."""

    def __init__(self, tasks: TaskGroup, own_partition: Callable[[Id], Awaitable[None]]) -> None:
        self._tasks = tasks
        self._own_partition: Callable[[Id], Awaitable[None]] = own_partition
        self._scopes: dict[Id, anyio.CancelScope] = {}
        self.exit_request: SystemExit | None = None
        """The first `SystemExit` of a partition's function. It stops all tasks, and the worker raises it after them."""

    def update(self, partitions: Sequence[Id]) -> None:
        """Start and stop tasks, so that exactly these `partitions` have one."""
        assigned = set(partitions)
        moved_away = [partition for partition in self._scopes if partition not in assigned]
        for partition in moved_away:
            self._scopes.pop(partition).cancel()

        for partition in partitions:
            if partition not in self._scopes:
                scope = anyio.CancelScope()
                self._scopes[partition] = scope
                self._tasks.start_soon(self._run, partition, scope)

    async def _run(self, partition: Id, scope: anyio.CancelScope) -> None:
        try:
            with scope:
                await self._own_partition(partition)
        except SystemExit as error:  # trio would wrap it in a group, and asyncio would stop the event loop at once
            self.exit_request = self.exit_request or error
            self._tasks.cancel_scope.cancel()


class _ListName(NamedTuple):
    """The parsed name of the znode with a worker's list."""

    sequence_number: int
    worker_id: str
    znode: str


def _parse_list_names(znodes: Iterable[str]) -> list[_ListName]:
    """Parse the names of the lists' znodes, and return them oldest first. Other znodes are skipped."""
    entries = []
    for znode in znodes:
        match = _match_list_name(znode)
        if match is not None:
            worker_id, sequence_number = match.groups()
            entries.append(_ListName(int(sequence_number), worker_id, znode))
    return sorted(entries)


async def _publish_list(list_znode: OwnContender) -> None:
    """Create the znode with a worker's list, and delete it when another client has changed it.

    The next call then creates a znode with another number, so the first worker needs to read each znode only once.
    """
    await list_znode.wait_until_granted()
    is_unchanged = list_znode.version == 0
    if is_unchanged:
        await list_znode.changed.wait()
    await list_znode.try_delete_znode()


def _encode(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def _decode_list(data: bytes) -> list[str]:
    """Return a worker's list. Invalid data counts as an empty list, which that worker replaces."""
    with suppress(ValueError, RecursionError):
        names = json.loads(data)
        if _is_list_of_names(names):
            return list(names)
    return []


def _decode_assignment(data: bytes) -> dict[str, list[str]]:
    """Return an assignment. Invalid data counts as an empty assignment, which the first worker replaces."""
    with suppress(ValueError, AttributeError, RecursionError):
        assignment = json.loads(data)
        if all(map(_is_list_of_names, assignment.values())):
            return dict(assignment)
    return {}


def _is_list_of_names(value: object) -> bool:
    return type(value) is list and all(type(name) is str for name in value)


def _is_partition(value: object) -> bool:
    return type(value) in (int, str) and "/" not in str(value) and is_valid_path(f"/owners/{value}")


def _index_partitions[Id: (int, str)](path: str, partitions: Iterable[Id]) -> dict[str, Id]:
    """Return the partitions by the names of their locks, after validating them. 1 and "1" are the same partition."""
    if isinstance(partitions, str | bytes) or not isinstance(partitions, Iterable):
        raise wrong_type("ids", partitions, "numbers or names, such as range(64)")
    by_name: dict[str, Id] = {}
    for partition in partitions:
        if not _is_partition(partition):
            raise ValueError(f"{path}: the partition {partition!r} must be an int, or a valid name of a znode")
        if str(partition) in by_name:
            raise ValueError(f"{path}: the partition {partition!r} is listed twice; list each partition once")
        by_name[str(partition)] = partition
    return by_name
