"""Joins the concurrent updates of one replica into one transaction. No I/O.

Each function sees the writes of the functions before it. The transaction first checks that no znode has changed which a
function has read. Then it writes each changed record once, creates the jobs, and checks the fences.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Final, NamedTuple

from coord_client._checks import Check
from coord_client._grants.grant import Grant
from coord_client._operations.base_client import BaseClient
from coord_client._operations.parents import Parent, ensuring
from coord_client._operations.transaction import Create, Delete, Extension, Op, Set
from coord_client._runtime.event_loop import Event
from coord_client.recipes.replicated._draft import Attempt, View
from coord_client.recipes.replicated._keys import escape
from coord_client.recipes.replicated._moment import Moment
from coord_protocol.errors import ApiError
from coord_protocol.extensions import ANY_ZXID, MAX_CHECKED_CHILDREN, CheckChildrenRequest
from coord_protocol.paths import join
from coord_protocol.requests import CreateMode, OpCode

FULL_BYTES: Final = 128 * 1024
"""Estimated size at which a batch takes no further update. The last update may have the rest of a request's 1 MiB."""

_OPERATION_BYTES: Final = 200  # an operation with a usual path, or a job with a usual value


@dataclass(slots=True, eq=False)
class Update:
    """One call of `Replicated.update`."""

    run: Callable[[View], Attempt]
    fence: tuple[Check, ...]

    blocks: tuple[Grant, ...]
    """The `with` blocks of the locks and leases that the caller holds."""

    done: Event
    """Set when `attempt` has the outcome."""

    attempt: Attempt | None = None
    """The latest run of the function."""

    conflicts: int = 0
    """Number of commits that have failed because another client had changed a record that the function has read."""

    paused_until: float = -inf
    """Time before which the function does not run again."""

    is_suspect: bool = False
    """Whether the update may have caused the refusal of a shared commit. It then gets a commit of its own."""

    is_sent: bool = False
    """Whether a commit with this update is in progress, or has succeeded."""

    def attempt_in(self, view: View) -> Attempt:
        """Return an attempt that is valid in `view`. The function runs only if the latest attempt is not."""
        if self.attempt is None or not self.attempt.holds_in(view):
            self.attempt = self.run(view)
        return self.attempt

    def needs_commit(self, attempt: Attempt) -> bool:
        return bool(attempt.writes or attempt.jobs or (self.fence and attempt.error is None))


class _Step(NamedTuple):
    """One operation of a commit, and the updates that need it."""

    operation: Op | Extension
    updates: list[Update]


class _Zxids(NamedTuple):
    """The state that a commit expects: the listing's `pzxid` or `ANY_ZXID`, and the mzxid of each key that was read."""

    pzxid: int
    mzxids: dict[str, int]


class Batch:
    """The updates of one round trip. `path` is the mapping's znode."""

    def __init__(self, client: BaseClient, path: str, moment: Moment) -> None:
        self._client = client
        self._path = path
        self.view = View(moment)
        self.writers: list[Update] = []
        """The updates that the commit applies."""
        self.readers: list[Update] = []
        """The updates that have changed nothing. They are not in the commit, so that they cause no conflict."""
        self._updates_by_key: dict[str, list[Update]] = {}
        """The writers that have read each key."""
        self._is_listed = False
        self._steps: list[_Step] = []
        """The jobs and fences; after `build_operations`, all operations."""
        self._expected = _Zxids(ANY_ZXID, {})
        self._bytes = 0

    @property
    def is_full(self) -> bool:
        return self._bytes >= FULL_BYTES or bool(self.writers and self.writers[0].is_suspect)

    def add_writer(self, update: Update, attempt: Attempt) -> None:
        """Add an update whose attempt is valid in `view`."""
        self.writers.append(update)
        self.view.write(attempt.writes)
        for key in attempt.reads:
            self._updates_by_key.setdefault(key, []).append(update)
        self._is_listed |= attempt.listing is not None
        self._steps += [_Step(operation, [update]) for operation in (*attempt.jobs, *update.fence)]
        self._bytes += _OPERATION_BYTES * (len(attempt.reads) + len(attempt.writes) + len(attempt.jobs))
        self._bytes += sum([len(data) for data in attempt.writes.values() if data])

    def build_operations(self, registered: Mapping[str, tuple[Check, ...]]) -> list[Op | Extension]:
        """Return the operations of the commit. The moment may change after this call.

        `registered`: the keys whose znodes are created as ephemeral znodes, each with the fence for that creation.
        """
        moment, changes = self.view.moment, []
        self._expected = self._zxids_in(moment)
        for key, new in self.view.writes.items():
            path, old = join(self._path, escape(key)), moment.data_of(key)
            if new == old:
                continue
            change: Op
            if new is None:
                change = Delete(path)
            else:
                change = Create(path, new, ephemeral=key in registered) if old is None else Set(path, new)
            fence = registered.get(key, ()) if old is None else ()
            changes += [_Step(operation, self._updates_by_key[key]) for operation in (change, *fence)]
        if creators := [update for step in changes if isinstance(step.operation, Create) for update in step.updates]:
            parent = Parent(self._path, mode=CreateMode.PERSISTENT)
            changes[:0] = [_Step(operation, creators) for operation in ensuring(self._client, parent)]
        checks = [_Step(check, self.writers) for check in checks_of(self._path, *self._expected)]
        self._steps[:0] = [*checks, *changes]
        return [step.operation for step in self._steps]

    def mark(self, *, is_sent: bool) -> None:
        for update in self.writers:
            update.is_sent = is_sent

    def suspects_of(self, error: Exception) -> list[Update]:
        """Return the updates that may have caused the commit's error."""
        index = error.op_index if isinstance(error, ApiError) else None
        return self.writers if index is None else self._steps[index].updates

    def checks_would_pass(self, moment: Moment, changed: Iterable[str]) -> bool:
        """Return whether the checks pass in `moment`, and none of their keys is among the `changed` keys."""
        return self._zxids_in(moment) == self._expected and self._updates_by_key.keys().isdisjoint(changed)

    def _zxids_in(self, moment: Moment) -> _Zxids:
        mzxids = {key: stored.mzxid if (stored := moment.records.get(key)) else 0 for key in self._updates_by_key}
        return _Zxids(moment.pzxid if self._is_listed else ANY_ZXID, mzxids)


def checks_of(path: str, pzxid: int, mzxids: dict[str, int]) -> Iterator[Extension]:
    """Yield the operations that raise `BadVersion` unless the mapping and these keys have these zxids."""
    names, zxids = [escape(key) for key in mzxids], list(mzxids.values())
    for start in range(0, max(1, len(names)), MAX_CHECKED_CHILDREN):
        part = slice(start, start + MAX_CHECKED_CHILDREN)
        record = partial(CheckChildrenRequest, pzxid=pzxid, names=names[part], mzxids=zxids[part])
        yield Extension(path, OpCode.CHECK_CHILDREN, record)
