"""Share partitions among workers, so that each partition has at most one owner at a time.

    async def consume(partition: Partition[int]) -> None:
        ...                                     # cancelled before another worker gets the partition

    async with Partitioner(client, "/orders", range(64)).running(consume):
        ...                                     # the rest of the program

The shares of the workers differ by at most one partition. When a worker joins or leaves, as few partitions as possible
move, and the other partitions keep running. Kafka's cooperative sticky assignor does the same (KIP-429).

The recipe has these znodes below its path:

    workers/…               the workers, in a queue as for a lock. The first worker writes the assignment
    assignment              JSON: the partitions of each worker. It stays after the last worker has left
    owners/<partition>/…    a lock for each partition

Only the locks exclude a second owner. A worker releases a partition when the assignment has moved it, and the next
owner waits for that release. So a stale or wrong assignment can delay a partition, but cannot give it two owners.

If the session is lost, all functions are cancelled before other workers can get their partitions. The worker then joins
again. If the workers have different lists of partitions, as during a deployment, the oldest worker's list applies.

kazoo's `SetPartitioner` has another layout, and cannot share a path with this recipe.
"""

import json
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from typing import Final, Generic, NoReturn, TypeVar

import anyio
from anyio.abc import TaskGroup

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Check, Create, Op, Set
from coord_client._runtime.retry import retry_forever
from coord_client._runtime.supervision import keep_running, require_async, takes_work
from coord_client._session.watches import Change
from coord_client.recipes._common.background import in_background
from coord_client.recipes._common.own_znode import OwnZnode
from coord_client.recipes._common.queueing import LOCK_RULES, ContenderQueue
from coord_client.recipes._common.recovery import children_and_watch
from coord_client.recipes.holding import Claim, Held, Lockable, require_margin
from coord_protocol.arguments import wrong_type
from coord_protocol.errors import BadVersion, LocalProtocolError, NodeExists, NoNode
from coord_protocol.paths import SEQUENCE_DIGITS, is_valid_path, join, split, validate_path

Id = TypeVar("Id", int, str)

_RULES: Final = LOCK_RULES["kazoo"]


class Partition(Held, Generic[Id]):
    """A partition that this worker owns. Its token is higher than the token of each earlier owner of the partition."""

    def __init__(self, partition: Id, claim: Claim) -> None:
        super().__init__(claim)
        self.id: Id = partition
        """The partition, as it was passed to `Partitioner`."""


class Partitioner(Generic[Id]):
    """One worker of a group that shares partitions; see the module docstring.

    `client` is an open client, and `path` is the group's znode. `partitions` are numbers, or names that are valid for
    znodes. `name` and `margin` are the same as for `Lock`.
    """

    def __init__(
        self, client: BaseClient, path: str, partitions: Iterable[Id], *, name: str | None = None, margin: float = 0.0
    ) -> None:
        validate_path(path)
        self.path = path
        """Path of the group."""
        self.name = client.name if name is None else name
        """Name of this worker, as other clients see it."""
        self._partitions: list[Id] = _checked(path, partitions)
        self._client = client
        self._margin = margin
        self._workers = ContenderQueue(client, join(path, "workers"), _RULES)
        self._assignment = join(path, "assignment")

    @takes_work
    async def run(self, work: Callable[[Partition[Id]], Awaitable[object]]) -> NoReturn:
        """Join the group, and call `work` for each partition that this worker gets, until this call is cancelled.

        The calls of `work` run at the same time. A call is stopped when its partition moves or is lost, like the block
        of a lock. If `work` returns, the worker keeps the partition. If `work` raises an error, the error is logged,
        and `work` is called again after a pause. So one bad partition does not stop the other partitions.

        Continues through connection loss and session expiry. Raises `ClientClosed` and `NoAuth`.
        """
        require_async(self.path, work)
        require_margin(self._client, self._margin)  # before this worker takes partitions from the other workers
        place = self._workers.new_contender(self.name)
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(_forever, partial(self._assign_when_first, place))
                tasks.start_soon(
                    _forever, partial(self._follow, _id_of(place), _Share(tasks, partial(self._own, work)))
                )
        except ExceptionGroup as group:
            raise group.exceptions[0] from None
        finally:
            await place.leave()
        raise AssertionError("the tasks do not return")

    @takes_work
    def running(self, work: Callable[[Partition[Id]], Awaitable[object]]) -> AbstractAsyncContextManager[None]:
        """`async with partitioner.running(work): …`: call `run` with `work` in the background, and log its errors.

        The end of the scope stops all calls of `work`, waits for them, and leaves the group.
        """
        require_async(self.path, work)
        return in_background(self._client, self.path, partial(self.run, work))

    # All workers.

    async def _follow(self, worker: str, share: "_Share[Id]") -> None:
        """Adjust the running partitions to the assignment, and wait until the assignment changes."""
        assignment, _, change = await self._read_assignment()
        try:
            share.update(assignment.get(worker, []))
            await change.wait()
        finally:
            change.cancel()

    async def _own(self, work: Callable[[Partition[Id]], Awaitable[object]], partition: Id) -> None:
        async def work_and_keep(owned: Partition[Id]) -> None:
            await keep_running(owned.path, partial(work, owned), lambda: self._client.session.is_closed)
            await anyio.sleep_forever()

        path = join(self.path, f"owners/{partition}")
        queue, grant = ContenderQueue(self._client, path, _RULES), partial(Partition, partition)
        lock = Lockable(self._client, path, queue, grant, name=self.name, timeout=None, margin=self._margin)
        await lock.run(work_and_keep)

    async def _read_assignment(self) -> tuple[dict[str, list[Id]], int | None, Change]:
        """Return the assignment, the version of its znode or None, and a watch."""
        while True:
            with suppress(NoNode):
                (data, stat), change = await self._client.get_and_watch(self._assignment)
                return _decode(data), stat.version, change
            exists, change = await self._client.exists_and_watch(self._assignment)
            if not exists:
                return {}, None, change
            change.cancel()

    # The first worker.

    async def _assign_when_first(self, place: OwnZnode) -> None:
        """Wait until this worker is the first. Then correct the assignment, and wait until it may be wrong again."""
        await self._workers.wait_for_turn(place)
        old, version, rewritten = await self._read_assignment()
        try:
            names, joined_or_left = await children_and_watch(self._client, self._workers.path)
            try:
                workers = [name[:-SEQUENCE_DIGITS] for name in self._workers.in_order(names)]
                if workers and (new := assign(self._partitions, workers, old)) != old:
                    await self._write(place, new, version)
                    return
                with anyio.CancelScope() as waiting:
                    rewritten.add_callback(lambda _: waiting.cancel())
                    await place.wait_for(joined_or_left)
            finally:
                joined_or_left.cancel()
        finally:
            rewritten.cancel()

    async def _write(self, place: OwnZnode, assignment: Mapping[str, list[Id]], version: int | None) -> None:
        data = json.dumps(assignment, separators=(",", ":")).encode()
        write: Op = Create(self._assignment, data) if version is None else Set(self._assignment, data, version)
        with suppress(NoNode, NodeExists, BadVersion):  # the caller reads everything again
            await self._client.multi([Check(place.path), write])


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


def assign(partitions: Sequence[Id], workers: Sequence[str], old: Mapping[str, Sequence[Id]]) -> dict[str, list[Id]]:
    """Return shares that differ by at most one partition, and that move as few partitions from `old` as possible.

    >>> assign(range(5), ["a", "b", "c"], {"a": [0, 1], "b": [2, 3, 4]})
    {'a': [0, 1], 'b': [2, 3], 'c': [4]}
    """
    free = dict.fromkeys(partitions)
    least, larger = divmod(len(free), len(workers))
    shares = {worker: [each for each in old.get(worker, ()) if each in free] for worker in workers}
    sizes = {}
    for rank, worker in enumerate(sorted(workers, key=lambda worker: -len(shares[worker]))):
        sizes[worker] = least + (rank < larger)
        shares[worker] = [each for each in dict.fromkeys(shares[worker]) if each in free][: sizes[worker]]
        for partition in shares[worker]:
            del free[partition]
    unassigned = iter(free)
    for worker, share in shares.items():
        share += [next(unassigned) for _ in range(sizes[worker] - len(share))]
    return shares


async def _forever(step: Callable[[], Awaitable[None]]) -> None:
    while True:
        await retry_forever(step)


def _id_of(place: OwnZnode) -> str:
    """Return the name of a worker's znode without its number. The name stays the same in later sessions."""
    return split(place.prefix_path)[1]


def _decode(data: bytes) -> dict[str, list[Id]]:
    """Return an assignment. Invalid data counts as an empty assignment, which the first worker replaces."""
    try:
        assignment = json.loads(data)
        if all(type(share) is list and all(map(_is_partition, share)) for share in assignment.values()):
            return dict(assignment)
    except (ValueError, AttributeError, RecursionError):
        pass
    return {}


def _is_partition(value: object) -> bool:
    return type(value) in (int, str) and "/" not in str(value) and is_valid_path(f"/owners/{value}")


def _checked(path: str, partitions: Iterable[Id]) -> list[Id]:
    if isinstance(partitions, str | bytes) or not isinstance(partitions, Iterable):
        raise wrong_type("partitions", partitions, "numbers or names, such as range(64)")
    by_name: dict[str, Id] = {}
    for partition in partitions:
        if not _is_partition(partition):
            raise LocalProtocolError(f"{path}: the partition {partition!r} must be an int, or a valid name of a znode")
        if str(partition) in by_name:
            raise LocalProtocolError(f"{path}: the partition {partition!r} is listed twice; list each partition once")
        by_name[str(partition)] = partition
    return list(by_name.values())
