"""The life cycle of a function under a grant: each kind of grant, on each runtime, with each way to end.

A worker runs a function under a grant, and a rival waits for the same grant. At its end, the function takes a moment,
and then saves its state with its fence. The next call of a function, in either process, reports what it finds.
"""

import asyncio
import os
import signal
import time
from collections.abc import Callable, Iterator
from contextvars import Context
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any

import anyio
import pytest
import trio

import coord
import coord_client
import coord_client.sync
from coord_client import Create, LockLost
from coord_client.sync import ScopeEnded
from tests.waiting import until, wait_until

pytestmark = pytest.mark.e2e

CLEAN_UP = 0.03  # seconds; enough for the rival to begin, if the grant were free
SHORT_GRACE = 0.1


class Ending(Enum):
    RETURN = auto()
    ERROR = auto()
    END_OF_SCOPE = auto()
    CANCELLATION = auto()
    SIGTERM = auto()
    REBALANCE = auto()
    """The grant moves to the rival: the partition is assigned to it, or the leader hands over."""
    LOSS = auto()
    LOSS_WHILE_STOPPING = auto()
    END_OF_GRACE = auto()


KINDS: dict[str, Callable[..., Any]] = {
    "leadership": lambda client, _, **options: client.election("/grant", **options),
    "partition": lambda client, partitions, **options: client.partitions("/grant", partitions, **options),
    "job": lambda client, _, **options: client.queue("/grant", **options),
}
"""Functions that return a recipe, from a client, a list of partitions and options."""

SAVED = ["begins", "saves", "next finds saved"]
REFUSED = ["begins", "is refused", "next finds nothing"]
CONSUMED = ["begins", "saves"]

EXPECTED: dict[Ending, tuple[list[str], list[str]]] = {
    # The events for a leadership or partition, and the events for a job.
    Ending.RETURN: (SAVED, CONSUMED),
    Ending.ERROR: (SAVED, SAVED),
    Ending.END_OF_SCOPE: (SAVED, CONSUMED),
    Ending.CANCELLATION: (SAVED, CONSUMED),
    Ending.SIGTERM: (SAVED, CONSUMED),
    Ending.REBALANCE: (SAVED, CONSUMED),
    Ending.LOSS: (REFUSED, REFUSED),
    Ending.LOSS_WHILE_STOPPING: (REFUSED, REFUSED),
    Ending.END_OF_GRACE: (SAVED, SAVED),
}
GRACEFUL = (Ending.END_OF_SCOPE, Ending.CANCELLATION, Ending.SIGTERM, Ending.REBALANCE)
OUTLASTING = (Ending.LOSS, Ending.LOSS_WHILE_STOPPING, Ending.END_OF_GRACE)
"""Endings for which the function does not end by itself."""


@dataclass
class Case:
    """One cell of the table. `asks`: whether the function waits with `wait_for_stop`, and has a grace period."""

    hosts: str
    kind: str
    ending: Ending
    asks: bool
    rival: Any
    """Client for threads."""
    events: list[str] = field(default_factory=list)
    grant: Any = None
    """Argument of the worker's first call."""
    has_rival: bool = False
    scopes: list[object] = field(default_factory=list)

    def recipe(self, client: Any) -> Any:
        grace_period = SHORT_GRACE if self.ending is Ending.END_OF_GRACE else 25 if self.asks else 0
        return KINDS[self.kind](client, [0, 1] if self.ending is Ending.REBALANCE else [1], grace_period=grace_period)

    def is_first(self, grant: Any) -> bool:
        """Return whether this call is under test. Report a later call."""
        if getattr(grant, "id", 1) != 1:
            return False
        if self.grant is None:
            self.grant = grant
            self.events.append("begins")
            return True
        self.report_next()
        return False

    def report_next(self, _: object = None) -> None:
        found = "saved" if self.rival.exists("/saved") else "nothing"
        if not any(event.startswith("next") for event in self.events):
            self.events.append(f"next finds {found}")

    def start_rival(self) -> None:
        rival = KINDS[self.kind](self.rival, [1]).running(self.report_next)
        Context().run(rival.__enter__)  # outside of the worker's block; the rival's client ends the scope
        self.scopes.append(rival)
        if self.kind == "leadership":
            wait_until(lambda: len(self.rival.get_children("/grant")) == 2)
        self.has_rival = True

    def take_away(self) -> None:
        Context().run(self.rival.delete, self.grant.fence().path)

    @property
    def ends_by_itself(self) -> bool:
        """No rebalance takes a job from its consumer."""
        return self.ending in (Ending.RETURN, Ending.ERROR) or (self.kind, self.ending) == ("job", Ending.REBALANCE)

    @property
    def is_over(self) -> bool:
        """Whether all events have happened that need no exit of the worker."""
        is_kept = self.kind == "partition" and self.ending is Ending.RETURN
        return len(self.events) >= (2 if is_kept else len(EXPECTED[self.ending][self.kind == "job"]))


async def run_worker(case: Case) -> None:
    async def work(grant: Any) -> None:
        if not case.is_first(grant):
            return
        try:
            if case.ends_by_itself:
                await until(lambda: case.has_rival)
            elif case.asks:
                await grant.wait_for_stop()
            if case.ending is Ending.LOSS_WHILE_STOPPING:
                case.take_away()
            if case.ending is Ending.ERROR:
                raise KeyError("bug")
            if case.ending in OUTLASTING or not (case.asks or case.ends_by_itself):
                await anyio.sleep_forever()
        finally:
            with anyio.CancelScope(shield=trio.lowlevel.in_trio_run() and (case.ending in OUTLASTING or not case.asks)):
                await save(grant)
        if case.kind == "job" and not case.ends_by_itself:  # only a job that knows of a stop needs this
            await grant.consume()

    async def save(grant: Any) -> None:
        await anyio.sleep(CLEAN_UP)
        try:
            await client.transaction(grant.fence(), Create("/saved"))
        except LockLost:
            case.events.insert(1, "is refused")  # the rival need not wait for a lost grant
            raise
        case.events.append("saves")

    async def begin() -> None:
        await until(lambda: case.events)
        case.start_rival()

    async with coord_client.connect(case.hosts, name="worker") as client:
        recipe = case.recipe(client)
        if case.ending is Ending.CANCELLATION and not trio.lowlevel.in_trio_run():
            task = asyncio.create_task(recipe.run(work))
            await begin()
            task.cancel()
            await asyncio.wait([task])
            assert task.cancelled()
        elif case.ending in (Ending.CANCELLATION, Ending.SIGTERM):
            async with coord_client.stop_on_signals(client), anyio.create_task_group() as tasks:
                tasks.start_soon(recipe.run, work)
                await begin()
                os.kill(os.getpid(), signal.SIGTERM) if case.ending is Ending.SIGTERM else tasks.cancel_scope.cancel()
        else:
            async with recipe.running(work):
                await begin()
                if case.ending is Ending.LOSS:
                    case.take_away()
                elif case.ending is Ending.REBALANCE and case.kind == "leadership":
                    await case.grant.hand_over("rival")
                if case.ends_by_itself or case.ending in (Ending.LOSS, Ending.REBALANCE):
                    await until(lambda: case.is_over)
        assert len(case.events) > 1, "the stop waits for the function"
        await until(lambda: case.is_over)  # the grant is free, although the session lives


def run_worker_in_threads(case: Case) -> None:
    def work(grant: Any) -> None:
        if not case.is_first(grant):
            return
        try:
            case.start_rival()
            if case.ending in (Ending.CANCELLATION, Ending.SIGTERM):
                os.kill(os.getpid(), signal.SIGTERM if case.ending is Ending.SIGTERM else signal.SIGINT)
            if case.ending is Ending.ERROR:
                raise KeyError("bug")
            if not case.ends_by_itself:
                grant.wait_for_stop() if case.asks else grant.sleep(600)
            if case.ending is Ending.LOSS_WHILE_STOPPING:
                case.take_away()
            if case.ending in OUTLASTING:
                client.exists_and_watch("/never")[1].wait()
        finally:
            save(grant)
        if case.kind == "job" and not case.ends_by_itself:
            grant.consume()

    def save(grant: Any) -> None:
        time.sleep(CLEAN_UP)
        try:
            client.transaction(grant.fence(), Create("/saved"))
        except ScopeEnded:
            case.events.insert(1, "is refused")
            raise
        case.events.append("saves")

    with coord_client.sync.connect(case.hosts, name="worker") as client:
        recipe = case.recipe(client)
        if case.ending is Ending.CANCELLATION:
            with pytest.raises(KeyboardInterrupt):
                recipe.run(work)
        elif case.ending is Ending.SIGTERM:
            with coord_client.sync.stop_on_signals(client):
                recipe.run(work)
        else:
            with recipe.running(work):
                wait_until(lambda: case.has_rival)
                if case.ending is Ending.LOSS:
                    case.take_away()
                elif case.ending is Ending.REBALANCE and case.kind == "leadership":
                    case.grant.hand_over("rival")
                if case.ends_by_itself or case.ending in (Ending.LOSS, Ending.REBALANCE):
                    wait_until(lambda: case.is_over)
        assert len(case.events) > 1, "the stop waits for the function"
        wait_until(lambda: case.is_over)


RUNTIMES: dict[str, Callable[[Case], None]] = {
    "trio": lambda case: trio.run(run_worker, case),
    "asyncio": lambda case: asyncio.run(run_worker(case)),
    "threads": run_worker_in_threads,
}


def cells() -> Iterator[Any]:
    for ending in Ending:
        for kind in KINDS:
            for asks in (True, False) if ending in GRACEFUL and kind != "job" else (True,):
                is_quick = kind == "job" or (kind == "partition" and ending in GRACEFUL)
                name = f"{kind}-{ending.name.lower()}{'' if asks else '-interrupted'}"
                yield pytest.param(kind, ending, asks, id=name, marks=() if is_quick else pytest.mark.ci)


@pytest.fixture(scope="module")
def server() -> Iterator[str]:
    with coord.embedded() as embedded:
        yield embedded.address


@pytest.mark.ci
@pytest.mark.parametrize("runtime", RUNTIMES)
@pytest.mark.parametrize(("kind", "ending", "asks"), list(cells()))
def test_grant_is_valid_until_its_function_has_ended_unless_it_is_lost(
    server: str, kind: str, ending: Ending, asks: bool, runtime: str
) -> None:
    hosts = f"{server}/{os.urandom(8).hex()}"
    with coord_client.sync.connect(hosts, name="rival") as rival:
        rival.ensure_path("/")
        jobs = rival.queue("/grant")
        if kind == "job":
            jobs.put(b"invoice")
        case, expected = Case(hosts, kind, ending, asks, rival), EXPECTED[ending][kind == "job"]

        RUNTIMES[runtime](case)

        wait_until(lambda: len(case.events) >= len(expected) and (kind != "job" or jobs.size() == 0))
        assert case.events == expected
