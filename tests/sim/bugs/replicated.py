"""Bugs of replicated records."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import anyio
import pytest

from coord_client._operations.base_client import BaseClient
from coord_client._operations.changes import TransactionReader
from coord_client._session.request import Request
from coord_client.recipes.replicated import _batch, _draft, _mapping
from coord_client.recipes.replicated._backlog import UpdateBacklog
from coord_client.recipes.replicated._batch import Update, UpdateBatch
from coord_client.recipes.replicated._committer import Committer
from coord_client.recipes.replicated._draft import Attempt, RecordView
from coord_client.recipes.replicated._moment import Moment
from coord_client.recipes.replicated._replica import MappingReplica
from coord_protocol.errors import NodeExists
from coord_protocol.extensions.changes import ChangeRecord
from coord_protocol.extensions.znodes import ANY_ZXID
from tests.sim import scenarios
from tests.sim.bugs.registry import bug
from tests.sim.checks import serializability as rules
from tests.sim.programs.replicated import ALL_KEYS_NAMED, OWN_REFUSAL

# -- updates


@bug(scenarios.CONTENDED_REPLICAS, rules.SERIAL, is_slow=True)
def absent_keys_are_not_checked(patch: pytest.MonkeyPatch) -> None:
    """An update commits although another client has created a record that the function has found absent."""
    checks = _batch.build_checks

    def only_present(path: str, pzxid: int, mzxids: dict[str, int]) -> object:
        return checks(path, pzxid, {key: mzxid for key, mzxid in mzxids.items() if mzxid})

    patch.setattr(_batch, "build_checks", only_present)
    on_refusal = UpdateBacklog.on_refusal

    def try_again(self: UpdateBacklog, batch: UpdateBatch, suspects: list[Update], error: Exception) -> None:
        """Hide the refusals of creates, so that the simulator's check must find the bug."""
        if not isinstance(error, NodeExists):
            on_refusal(self, batch, suspects, error)

    patch.setattr(UpdateBacklog, "on_refusal", try_again)


@bug(scenarios.CONTENDED_REPLICAS, rules.SERIAL, is_slow=True)
def listing_is_not_checked(patch: pytest.MonkeyPatch) -> None:
    """An update commits although the keys over which its function has iterated have changed."""
    checks = _batch.build_checks
    patch.setattr(_batch, "build_checks", lambda path, _, mzxids: checks(path, ANY_ZXID, mzxids))


@bug(scenarios.REPLICAS, rules.SERIAL, rules.WHOLE, is_slow=True)
def updates_of_a_commit_do_not_see_each_other(patch: pytest.MonkeyPatch) -> None:
    """Each function of a shared commit reads the state before that commit."""
    attempt_in = Update.attempt_in
    patch.setattr(Update, "attempt_in", lambda self, view: attempt_in(self, RecordView(view.moment)))


@bug(scenarios.REPLICAS, rules.CURRENT, is_slow=True)
def function_without_writes_is_not_validated(patch: pytest.MonkeyPatch) -> None:
    """A function that only reads or raises gives a result from an outdated replica."""

    def finish_at_once(self: UpdateBacklog, batch: UpdateBatch, _: Moment) -> None:
        for update in batch.readers:
            self._finish(update)

    patch.setattr(UpdateBacklog, "finish_readers", finish_at_once)


@bug(scenarios.REPLICAS, rules.ONCE, is_slow=True)
def batch_is_committed_again_after_a_reconnect(patch: pytest.MonkeyPatch) -> None:
    """A commit whose reply was lost counts as a conflict, and its updates take effect twice."""
    commit = Committer._commit

    async def commit_again(self: Committer, batch: UpdateBatch) -> None:
        connections, finish = self._session.connections, self._backlog._finish

        def finish_unless_reconnected(update: Update) -> None:
            if connections == self._session.connections:
                finish(update)

        with pytest.MonkeyPatch.context() as during_commit:
            during_commit.setattr(self._backlog, "_finish", finish_unless_reconnected)
            await commit(self, batch)

    patch.setattr(Committer, "_commit", commit_again)


@bug(scenarios.REPLICAS, rules.RETURNED, is_slow=True)
def conflict_counts_as_success(patch: pytest.MonkeyPatch) -> None:
    """An update that has lost a conflict returns its result."""

    def finish_writers(self: UpdateBacklog, batch: UpdateBatch, _: Moment) -> None:
        for update in batch.writers:
            self._finish(update)

    patch.setattr(UpdateBacklog, "on_conflict", finish_writers)


@bug(scenarios.REPLICAS, rules.FAILED, is_slow=True)
def unknown_outcome_is_reported_as_definite(patch: pytest.MonkeyPatch) -> None:
    """An update that times out during its commit claims to have had no effect."""
    patch.setattr(UpdateBatch, "set_sent", lambda self, is_sent: None)


@bug(scenarios.REPLICAS, rules.FAILED, is_slow=True)
def job_of_a_raising_function_is_kept(patch: pytest.MonkeyPatch) -> None:
    """A job exists although its update has raised an exception."""

    def keep_jobs(function: Callable[[Any], object], *arguments: Any) -> Attempt:
        jobs = []

        def remember(draft: Any) -> object:
            try:
                return function(draft)
            finally:
                jobs.extend(operation for job in draft._items for operation in job.operations)

        attempt = _draft.run_attempt(remember, *arguments)
        attempt.puts = jobs
        return attempt

    patch.setattr(_mapping, "run_attempt", keep_jobs)


@bug(scenarios.CONTENDED_REPLICAS, rules.WHOLE, is_slow=True)
def job_is_lost_in_a_shared_commit(patch: pytest.MonkeyPatch) -> None:
    """An update that shares a commit writes its records, and puts no job."""
    add_writer = UpdateBatch.add_writer

    def without_jobs(self: UpdateBatch, update: Update, attempt: Attempt) -> None:
        loses_jobs = self.writers and any(attempt.writes.values())
        add_writer(self, update, replace(attempt, puts=[]) if loses_jobs else attempt)

    patch.setattr(UpdateBatch, "add_writer", without_jobs)


@bug(scenarios.REPLICAS, rules.FENCED, is_slow=True)
def update_ignores_its_fence(patch: pytest.MonkeyPatch) -> None:
    """A former holder of a lock still updates the records."""
    patch.setattr(_mapping, "build_fence_checks", lambda fence: ())


@bug(scenarios.REPLICAS, OWN_REFUSAL, is_slow=True)
def refusal_fails_the_whole_batch(patch: pytest.MonkeyPatch) -> None:
    """An outdated fence fails the other updates of its commit."""
    patch.setattr(UpdateBacklog, "on_refusal", lambda self, batch, _, error: self.fail(batch.writers, error))


# -- replicas


@bug(scenarios.REPLICAS_IN_SMALL_PAGES, rules.ONE_MOMENT, is_slow=True)
def replica_applies_a_part_of_a_transaction(patch: pytest.MonkeyPatch) -> None:
    """A replica shows the first changes of a transaction while it reads the next page of the history."""

    def take_all(self: TransactionReader) -> list[ChangeRecord]:
        return [self.unread.popleft() for _ in range(len(self.unread))]

    patch.setattr(TransactionReader, "take_transaction", take_all)


@bug(scenarios.REPLICAS, rules.ONE_MOMENT, is_slow=True)
def load_does_not_replay_the_changes(patch: pytest.MonkeyPatch) -> None:
    """A replica that was loaded during updates has records of different moments."""
    follow = MappingReplica._follow

    async def skip_during_load(
        self: MappingReplica, reader: TransactionReader, apply: Any, *more: Any, **options: Any
    ) -> None:
        await follow(self, reader, apply if reader is self._reader else lambda _: None, *more, **options)

    patch.setattr(MappingReplica, "_follow", skip_during_load)


@bug(scenarios.REPLICAS_IN_SHORT_HISTORY, rules.FORWARD, is_slow=True)
def replica_is_empty_during_a_reload(patch: pytest.MonkeyPatch) -> None:
    """After a gap in the history, a replica shows no records until it has loaded them again."""
    load = MappingReplica._load

    async def forget_first(self: MappingReplica, *, needs_full_history: bool) -> None:
        old, self.moment = self.moment, Moment(self._server_path)
        self._on_changed(set(old.records))
        await load(self, needs_full_history=needs_full_history)

    patch.setattr(MappingReplica, "_load", forget_first)


@bug(scenarios.REPLICAS_IN_SHORT_HISTORY, ALL_KEYS_NAMED, is_slow=True)
def reload_does_not_report_deleted_keys(patch: pytest.MonkeyPatch) -> None:
    """A reader of the changes keeps a record that was deleted during a gap in the history."""
    differences = Moment.differences
    patch.setattr(Moment, "differences", lambda self, other: differences(self, other) & self.records.keys())


@bug(scenarios.REPLICAS_IN_SMALL_PAGES, rules.OWN, is_slow=True)
def update_returns_before_the_replica_has_it(patch: pytest.MonkeyPatch) -> None:
    """An update returns after one page of the history, which may end before its commit."""
    catch_up = MappingReplica.catch_up

    async def read_one_page(self: MappingReplica, zxid: int = 0, read: Request | None = None) -> None:
        await catch_up(self, 0, read)

    patch.setattr(MappingReplica, "catch_up", read_one_page)


@bug(scenarios.REPLICAS, rules.SYNCED, is_slow=True)
def sync_of_a_replica_does_not_wait(patch: pytest.MonkeyPatch) -> None:
    """After `sync`, a replica lacks committed updates."""

    async def sync(self: object, *, timeout: float | None = None) -> None:
        await anyio.lowlevel.checkpoint()

    patch.setattr(_mapping.Replicated, "sync", sync)


@bug(scenarios.REPLICAS, "a replica reaches the newest state", is_slow=True)
def idle_replica_is_not_woken(patch: pytest.MonkeyPatch) -> None:
    """A replica gets the updates of other clients only with its own updates."""
    construct = MappingReplica.__init__

    def without_wake_up(
        self: MappingReplica, client: BaseClient, path: str, on_changed: Any, _: object, keys: Any
    ) -> None:
        construct(self, client, path, on_changed, lambda: None, keys)

    patch.setattr(MappingReplica, "__init__", without_wake_up)
