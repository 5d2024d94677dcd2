"""The vote of the replicas on the state at a checkpoint.

    /bank/checkpoint         data: the *verdict*, which is the winning vote at the last checkpoint
    /bank/checkpoint/NAME    ephemeral; the last vote of a running replica

The largest group of agreeing replicas wins. In a tie, the group wins whose member began to write first. A group without
a writer counts only its replicas that are older than each writer's first entry. So new processes that only read cannot
stop a running writer.
"""

import json
import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

import anyio

from coord_client._operations.base_client import BaseClient
from coord_client._runtime.logs import log
from coord_client._runtime.retry import RETRY_PAUSE, retry_forever
from coord_client.recipes._common.recovery import clean_up, read_current
from coord_client.recipes.replicated._formats import Digest
from coord_protocol.errors import CoordError, NoAuth, NodeExists, NoNode
from coord_protocol.paths import join

FIRST_PAUSE: Final = 0.005  # seconds until missing votes are read again; doubles up to `LONGEST_PAUSE`
LONGEST_PAUSE: Final = 0.5


class Vote(NamedTuple):
    """A replica's state after the entry at `position`."""

    position: int
    batch: str = ""
    """Id of the batch in that entry. It identifies a checkpoint also if a restored log uses the position again."""
    digest: Digest | None = None
    """None if the replica abstains, because it has started later or cannot encode its state."""
    version: int = 0
    first_write: int = 0
    """Position of the replica's first entry; 0 if the replica has only read."""
    opened_at: int = 0
    """Position of the log when the replica caught up with it."""

    def encode(self) -> bytes:
        return json.dumps(self._asdict(), separators=(",", ":")).encode()


def decode_vote(data: bytes) -> Vote | None:
    """Return the vote in a znode; None for any other data."""
    with suppress(ValueError, TypeError, RecursionError):
        match Vote(**json.loads(data)):
            case Vote(int(), str(), None, int(), int(), int()) as vote:
                return vote
            case Vote(int(), str(), [dict() as fields, dict() as details], int(), int(), int()) as vote:
                return vote._replace(digest=Digest(fields, details))
    return None


def winner(cast: list[Vote], missing: list[Vote]) -> Vote | None:
    """Return the winning vote; None if the replicas that have not voted yet can change the result."""

    def first_write(votes: list[Vote]) -> float:
        return min((vote.first_write for vote in votes if vote.first_write), default=math.inf)

    def strength(group: list[Vote]) -> tuple[int, float]:
        if first_write(group) < math.inf:
            return len(group), -first_write(group)
        oldest = first_write(cast + missing)
        return sum(vote.opened_at < oldest for vote in group), -math.inf

    def agree(one: Digest | None, other: Digest | None) -> bool:
        return one is not None and other is not None and one.difference(other) is None

    groups: list[list[Vote]] = [[]]  # the last group stays empty
    for vote in cast:
        next(group for group in groups if not group or agree(group[0].digest, vote.digest)).append(vote)
        if groups[-1]:
            groups.append([])
    best, *others = sorted(groups, key=strength, reverse=True)
    if any(strength(group + missing) > strength(best) for group in others):
        return None
    return max(best, key=lambda vote: vote.version)


class Votes:
    """One replica's access to the votes and to the verdict."""

    def __init__(self, client: BaseClient, path: str, version: int) -> None:
        self.version = version
        self.first_write = 0
        """See `Vote.first_write`."""
        self._opened_at = 0
        self._last = Vote(0)
        self._client = client
        self._path = join(path, "checkpoint")
        self._name = ""

    async def enter(self, position: int) -> None:
        """Make the other replicas wait for this replica's votes after `position`."""
        self._name = self._client.session.unique_name()  # `leave` may still try to delete the previous znode
        self._opened_at = position
        with suppress(CoordError):  # `cast` logs the consequence
            await self._client.ensure_path(self._path)
        await self.cast(Vote(position))

    async def leave(self) -> None:
        await clean_up(self._client, partial(self._client.delete, f"{self._path}/{self._name}"))

    async def cast(self, vote: Vote) -> None:
        """Store this replica's vote. A replica that may not write has no vote, and only follows the verdicts."""
        self._last = vote._replace(version=self.version, first_write=self.first_write, opened_at=self._opened_at)
        try:
            await self._store()
        except CoordError as error:
            log.debug("%s: this replica has no vote at position %d: %s", self._path, vote.position, error)

    async def _store(self) -> None:
        path = f"{self._path}/{self._name}"
        while True:  # `watch` may create the znode at the same time, with an older vote
            with suppress(NoNode):
                await self._client.set(path, self._last.encode())
                return
            with suppress(NodeExists):
                await self._client.create(path, self._last.encode(), ephemeral=True)
                return

    async def decide(self, patience: float) -> Vote | None:
        """Count the votes at the checkpoint of this replica's last vote, and return the winner. Raises `CoordError`.

        A replica that needs more than `patience` seconds has no vote. Return None if the result depends on votes that
        the replicas have already replaced with their votes at a later checkpoint.
        """
        deadline, pause = anyio.current_time() + patience, FIRST_PAUSE
        own = self._last
        votes = {self._name: own}
        while True:
            is_late = anyio.current_time() >= deadline
            votes = await read_current(self._client, self._path, partial(self._read_votes, votes, own.position))
            cast = [vote for vote in votes.values() if vote.batch == own.batch and vote.digest is not None]
            missing = [vote for vote in votes.values() if vote.position < own.position and not is_late]
            replaced = [vote for vote in votes.values() if vote.position > own.position and vote.batch]
            if (verdict := winner(cast, missing + replaced)) or not missing:
                return verdict
            await anyio.sleep(pause)
            pause = min(2 * pause, LONGEST_PAUSE)

    async def _read_votes(self, known: dict[str, Vote], position: int) -> dict[str, Vote]:
        votes = {name: vote for name, vote in known.items() if vote.position >= position}
        with suppress(NoNode):
            for name in await self._client.get_children(self._path):
                if name not in votes and (vote := await self._read(f"{self._path}/{name}")):
                    votes[name] = vote
        return votes

    async def publish(self, verdict: Vote) -> None:
        """Store the verdict for all replicas. Raises `CoordError`."""
        await self._client.put(self._path, verdict.encode())

    async def read_verdict(self) -> Vote | None:
        return await retry_forever(partial(read_current, self._client, self._path, partial(self._read, self._path)))

    async def watch(self, on_verdict: Callable[[Vote], None]) -> None:
        """Report each verdict, and store this replica's vote again in each new session."""
        lifetime = self._client.session.lifetime
        expiries = lifetime.expiries

        async def watch_once() -> None:
            nonlocal expiries
            _, change = await self._client.exists_and_watch(self._path)
            try:
                if expiries != lifetime.expiries:
                    expiries = lifetime.expiries
                    await self.cast(self._last)
                if verdict := await self._read(self._path):
                    on_verdict(verdict)
                await change.wait()
            finally:
                change.cancel()

        while True:
            try:
                await retry_forever(watch_once)
            except NoAuth:
                await anyio.sleep(RETRY_PAUSE)

    async def _read(self, path: str) -> Vote | None:
        try:
            return decode_vote((await self._client.get(path)).data)
        except (NoNode, NoAuth):
            return None
