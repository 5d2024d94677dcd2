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

The recipe has these znodes below its path:

    workers/…               the workers, in a queue as for a lock. The first worker writes the assignment
    lists/…                 JSON: the partitions that a worker lists. The znode is ephemeral, and is never changed
    assignment              JSON: the partitions of each worker. It stays after the last worker has left
    owners/<partition>/…    a lock for each partition

Only the locks exclude a second owner. A worker releases a partition when the assignment has moved it, and the next
owner waits for that release. So a stale or wrong assignment can delay a partition, but cannot give it two owners.

If the session is lost, all functions are cancelled before other workers can get their partitions. The worker then joins
again. A worker that stops leaves the group at once. So the next owners already wait at the locks, and each partition
moves as soon as its own function has ended.

kazoo's `SetPartitioner` has another layout, and cannot share a path with this recipe.
"""

import json
import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from typing import Any, Final, Generic, NoReturn, TypeVar

import anyio
from anyio.abc import TaskGroup

from coord_client._checks import Check
from coord_client._grants.grant import require_grace_period
from coord_client._grants.runner import Runner, keep_running, require_async, takes_work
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
from coord_client.recipes._common.recovery import read_or_watch
from coord_client.recipes.holding import Held, Lockable, require_margin
from coord_protocol.arguments import wrong_type
from coord_protocol.errors import BadVersion, NodeExists, NoNode, RequestTooLarge
from coord_protocol.locks import Mark
from coord_protocol.paths import is_valid_path, join, validate_path

Id = TypeVar("Id", int, str)

_KIND: Final = EXCLUSIVE["kazoo"]._replace(mark=Mark.PARTITION)

_parse_list_name = re.compile(rf"([0-9a-f]{{32}}){READER.marker}([0-9]+)").fullmatch
"""A list's znode is a reader of a lock without writers, so it never waits. Its name begins with the worker's id."""


class Partition(Held, Generic[Id]):
    """A partition that this worker owns. Its token is higher than the token of each earlier owner of the partition."""

    def __init__(self, partition: Id, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.id: Id = partition
        """The partition, as it was passed to `Client.partitions`."""


@made_by("client.partitions(path, ids)")
class Partitioner(Generic[Id]):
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
        self._partitions: dict[str, Id] = _checked(path, ids)
        self._client = client
        self._margin = margin
        self._workers = join(path, "workers")
        self._grace_period = grace_period
        self._lists = join(path, "lists")
        self._assignment = join(path, "assignment")

    @takes_work
    async def run(self, work: Callable[[Partition[Id]], Awaitable[object]]) -> NoReturn:
        """Join the group, and call `work` for each partition that this worker gets, until this call is cancelled.

        The calls of `work` run at the same time. If a partition moves, or this call is cancelled, `work` gets a planned
        stop, in which it still owns the partition: see `Grant`. A loss stops it like the block of a lock.

        If `work` returns, the worker keeps the partition. If `work` raises an error, the error is logged, and `work` is
        called again after a pause. So one bad partition does not stop the other partitions.

        Continues through connection loss and session expiry. Raises `ClientClosed`, `NoAuth`, and `RequestTooLarge` if
        the list of partitions does not fit into a request.
        """
        require_async(self.path, work)
        await in_foreground(self._client, self.path, partial(self._take_part, work))

    @takes_work
    def running(self, work: Callable[[Partition[Id]], Awaitable[object]]) -> AbstractAsyncContextManager[None]:
        """`async with partitioner.running(work): …`: call `run` with `work` in the background, and log its errors.

        The end of the scope is a planned stop: it leaves the group, and waits for all calls of `work`.
        """
        require_async(self.path, work)
        return in_background(self._client, self.path, partial(self._take_part, work))

    # All workers.

    async def _take_part(self, work: Callable[[Partition[Id]], Awaitable[object]], _: Runner) -> NoReturn:
        require_margin(self._client, self._margin)  # before this worker takes partitions from the other workers
        try:
            async with anyio.create_task_group() as tasks:
                self._join(tasks, _Share(tasks, partial(self._own, work)))
        except ExceptionGroup as group:
            raise group.exceptions[0] from None
        raise AssertionError("the tasks do not return")

    def _join(self, tasks: TaskGroup, share: "_Share[Id]") -> None:
        """Start the tasks of a member of the group. If they are cancelled, they leave without waiting for `share`."""
        place = OwnContender(self._client, self._workers, _KIND, self.name)
        worker = place.unique  # stays the same in later sessions
        listed = OwnContender(self._client, self._lists, READER, _encode(list(self._partitions)), worker)
        tasks.start_soon(_forever_with, listed, partial(_publish, listed))
        tasks.start_soon(_forever_with, place, partial(self._assign_when_first, place, {}))
        tasks.start_soon(_forever, partial(self._follow, worker, share))

    async def _follow(self, worker: str, share: "_Share[Id]") -> None:
        """Adjust the running partitions to the assignment, and wait until the assignment changes."""
        assignment, _, watch = await self._read_assignment()
        try:
            share.update([self._partitions[name] for name in assignment.get(worker, []) if name in self._partitions])
            await watch.wait()
        finally:
            watch.cancel()

    async def _own(self, work: Callable[[Partition[Id]], Awaitable[object]], partition: Id) -> None:
        async def work_and_keep(owned: Partition[Id]) -> None:
            await keep_running(owned.path, partial(work, owned), owned.should_stop, owned.sleep)
            if not owned.should_stop():
                log.info("%s: the work has returned, and this worker keeps the partition", owned.path)
            await owned.wait_for_stop()

        lock = Lockable(
            client=self._client,
            path=join(self.path, f"owners/{partition}"),
            kind=_KIND,
            make_held=partial(Partition, partition),
            name=self.name,
            timeout=None,
            margin=self._margin,
            grace_period=self._grace_period,
        )
        await lock.run(work_and_keep)

    async def _read_assignment(self) -> tuple[dict[str, list[str]], int | None, Watch]:
        """Return the assignment, the version of its znode or None, and a watch."""
        znode, watch = await read_or_watch(self._client, self._client.get_and_watch, self._assignment)
        if znode is None:
            return {}, None, watch
        return _decode_assignment(znode.data), znode.stat.version, watch

    # The first worker.

    async def _assign_when_first(self, place: OwnContender, known_lists: dict[str, bytes]) -> None:
        """Wait until this worker is the first. Then correct the assignment, and wait until it may be wrong again."""
        await place.wait_until_granted()
        old, version, rewritten = await self._read_assignment()
        try:
            znodes, joined_or_left = await read_or_watch(self._client, self._client.get_children_and_watch, self._lists)
            try:
                lists = await self._read_lists(znodes or [], known_lists)
                if lists and (new := assign(lists, old)) != old:
                    try:
                        await self._write(place, new, version)
                        return
                    except RequestTooLarge as error:  # if this worker left, the next worker would fail in the same way
                        log.error("%s: the workers list too many partitions, so none moves: %s", self.path, error)
                with anyio.CancelScope() as waiting:
                    rewritten.add_callback(lambda _: waiting.cancel())
                    place.changed.add_callback(lambda _: waiting.cancel())
                    await joined_or_left.wait()
            finally:
                joined_or_left.cancel()
        finally:
            rewritten.cancel()

    async def _read_lists(self, znodes: Sequence[str], known: dict[str, bytes]) -> dict[str, list[str]]:
        """Return the list of each worker, the oldest first. `known` caches the data of the `znodes` between calls."""

        async def read(znode: str) -> None:
            with suppress(NoNode):
                known[znode] = (await self._client.get(join(self._lists, znode))).data

        found = sorted((int(match[2]), match[1], match[0]) for match in map(_parse_list_name, znodes) if match)
        for znode in known.keys() - znodes:
            del known[znode]
        await for_each([znode for _, _, znode in found if znode not in known], read)
        decoded = {data: _decode_list(data) for data in set(known.values())}  # most workers have the same list
        return {worker: decoded[known[znode]] for _, worker, znode in found if znode in known}

    async def _write(self, place: OwnContender, assignment: Mapping[str, list[str]], version: int | None) -> None:
        data = _encode(assignment).encode()
        write: Op = Create(self._assignment, data) if version is None else Set(self._assignment, data, version)
        with suppress(NoNode, NodeExists, BadVersion):  # the caller reads everything again
            await self._client.transaction(Check(place.path), write)


class _Share(Generic[Id]):
    """The tasks of the partitions that are assigned to this worker."""

    def __init__(self, tasks: TaskGroup, own: Callable[[Id], Awaitable[None]]) -> None:
        self._tasks = tasks
        self._own: Callable[[Id], Awaitable[None]] = own
        self._scopes: dict[Id, anyio.CancelScope] = {}

    def update(self, partitions: Sequence[Id]) -> None:
        """Stop the tasks of all other partitions, and start the missing tasks."""
        wanted = set(partitions)
        for partition in [each for each in self._scopes if each not in wanted]:
            self._scopes.pop(partition).cancel()
        for partition in partitions:
            if partition not in self._scopes:
                self._scopes[partition] = anyio.CancelScope()
                self._tasks.start_soon(self._run, partition, self._scopes[partition])

    async def _run(self, partition: Id, scope: anyio.CancelScope) -> None:
        with scope:
            await self._own(partition)


async def _publish(listed: OwnContender) -> None:
    """Create the znode with a worker's list, and delete it when another client has changed it.

    The next call then creates a znode with another number. So the first worker needs to read each znode only once.
    """
    await listed.wait_until_granted()
    if listed.version == 0:
        await listed.changed.wait()
    await listed.try_leave()


async def _forever(step: Callable[[], Awaitable[None]]) -> None:
    while True:
        await retry_forever(step)


async def _forever_with(znode: OwnContender, step: Callable[[], Awaitable[None]]) -> None:
    """Like `_forever`, and delete `znode` at the end."""
    try:
        await _forever(step)
    finally:
        await znode.leave()


def _encode(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def _decode_list(data: bytes) -> list[str]:
    """Return a worker's list. Invalid data counts as an empty list, which that worker replaces."""
    with suppress(ValueError, RecursionError):
        if _are_names(names := json.loads(data)):
            return list(names)
    return []


def _decode_assignment(data: bytes) -> dict[str, list[str]]:
    """Return an assignment. Invalid data counts as an empty assignment, which the first worker replaces."""
    with suppress(ValueError, AttributeError, RecursionError):
        assignment = json.loads(data)
        if all(map(_are_names, assignment.values())):
            return dict(assignment)
    return {}


def _are_names(value: object) -> bool:
    return type(value) is list and all(type(name) is str for name in value)


def _is_partition(value: object) -> bool:
    return type(value) in (int, str) and "/" not in str(value) and is_valid_path(f"/owners/{value}")


def _checked(path: str, partitions: Iterable[Id]) -> dict[str, Id]:
    """Return the partitions by the names of their locks. So 1 and "1" are the same partition."""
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
