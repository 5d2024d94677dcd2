"""Leader election for a group of clients, based on the same queue as `Lock`.

    election = client.election("/workers/leader", name="worker 7")
    async with election as leadership:
        print(leadership.token)                 # we are the leader; cancelled before another candidate can lead
        leadership.release()                    # or `await leadership.hand_over("worker 2")`: the body ends

    async with election.watch_leader() as leaders:
        async for leader in leaders:            # other clients see the current leader and its token
            if leader is None:
                break

Fairness: candidates wait in a queue, as for a `Lock` (`coord_protocol.locks`). kazoo's `Election` uses
the same layout, so its candidates can take part. With `layout="curator"`, the candidates of Curator's `LeaderSelector`
can take part.

If the session is lost, the body is cancelled before another candidate can lead, and `LockLost` is raised after it
(`coord_client.recipes.holding`).

`hand_over` has a cost for the candidates that are skipped: they lose their places and join the end of the queue again,
with one or two round trips each. kazoo and Curator do the same.
"""

from collections.abc import AsyncIterator
from contextlib import closing
from functools import partial
from types import EllipsisType

import anyio

from coord_client._operations.base_client import BaseClient
from coord_client._runtime.misuse import made_by, scope_function
from coord_client._runtime.retry import retry_forever
from coord_client._runtime.streams import Stream
from coord_client.recipes._common.contender import (
    EXCLUSIVE,
    Contender,
    Kind,
    Layout,
    contenders_of,
    first_contender,
    leave_to,
)
from coord_client.recipes._common.recovery import read_or_watch
from coord_client.recipes.holding import Held, Lockable
from coord_protocol.errors import NoCandidate, NoNode
from coord_protocol.locks import Mark


class Leadership(Held):
    """The leadership of an election: a `Held` that the leader can end with `release` or `hand_over`.

    The token is higher than the token of every earlier leader. Refuse requests that carry an older token.
    """

    async def hand_over(self, name: str) -> None:
        """Hand the leadership to the candidate `name`: the body stops, and then that candidate leads.

        It ends like `release`. Raises `NoCandidate`, and we stay the leader, if no other candidate has this name. If
        the successor has left the queue when the body ends, the next candidate leads.
        """
        self.check()
        others = [each for each in await contenders_of(self._client, self.path) if each.znode != self.znode]
        successor = next((each for each in others if each.name == name), None)
        if successor is None:
            listed = ", ".join(repr(each.name) for each in others) or "none"
            raise NoCandidate(f"{self.path}: no candidate {name!r}; other candidates: {listed}")
        self._delete = partial(leave_to, self._client, self.path, successor=successor.znode)
        self.release()
        await anyio.lowlevel.checkpoint()  # raises the cancellation here if the body has no grace period


@made_by("client.election(path)")
class Election(Lockable[Leadership]):
    """A candidate in a leader election, or an observer of it. `Client.election` returns it.

    `async with` and `acquire` return when we are the leader.
    """

    async def leader(self) -> Contender | None:
        """Return the current leader, or None if there is no candidate."""
        return await first_contender(self._client, self.path)

    async def candidates(self) -> list[Contender]:
        """All candidates, the leader first."""
        return await contenders_of(self._client, self.path)

    @scope_function
    async def watch_leader(self) -> AsyncIterator[Stream[Contender | None]]:
        """`async with election.watch_leader() as leaders: async for leader in leaders: …`

        Yields the current leader and then each new leader; None while there is no leader. A leader that leads only for
        a short time may be skipped. Continues through connection loss and session expiry.
        """
        with closing(_Leaders(self._client, self.path)) as leaders:
            yield leaders


def election_kind(path: str, layout: Layout) -> Kind:
    """Return the form of the candidates' names. Raises `ValueError` for an unknown layout."""
    if layout not in EXCLUSIVE:
        raise ValueError(f"{path}: layout must be one of {tuple(EXCLUSIVE)}, not {layout!r}")
    return EXCLUSIVE[layout]._replace(mark=Mark.ELECTION)


class _Leaders(Stream[Contender | None]):
    """The successive leaders of the election at `path`."""

    def __init__(self, client: BaseClient, path: str) -> None:
        self._require_answer = client.session.require_answer
        self._client = client
        self._path = path
        self._latest: Contender | EllipsisType | None = ...
        """Result of the previous step; `...` before the first step."""

    def close(self) -> None:
        self._is_left = True

    async def __anext__(self) -> Contender | None:
        while not self._is_left:
            if self._latest is not ...:
                await retry_forever(partial(self._wait_for_change, self._latest))
            leader = await retry_forever(partial(first_contender, self._client, self._path))
            if leader != self._latest:
                self._latest = leader
                return leader
        raise StopAsyncIteration

    async def _wait_for_change(self, leader: Contender | None) -> None:
        """Wait until the leader may have changed.

        If there is a leader, only its znode is watched, so that new candidates cause no events.
        """
        try:
            if leader is None:
                _, watch = await read_or_watch(self._client, self._client.get_children_and_watch, self._path)
            else:
                _, watch = await self._client.get_and_watch(leader.znode)
        except NoNode:
            return
        try:
            if leader is not None or await first_contender(self._client, self._path) is None:
                await watch.wait()
        finally:
            watch.cancel()
