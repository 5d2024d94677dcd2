"""A double barrier: participants start a computation together and finish it together.

    import anyio

    async def take_part():                         # usually in five processes
        async with DoubleBarrier(client, "/rounds/7", 5):
            ...                                    # starts when all 5 have entered; ends when all 5 have finished

    async with anyio.create_task_group() as tasks:
        for _ in range(5):
            tasks.start_soon(take_part)

`count` is the number of participants; each must pass the same number. The layout and the rules are the same as in
kazoo's `DoubleBarrier`, so kazoo's participants count as well. Each participant has an ephemeral znode with a name of
32 hex digits below the path, and the znode `ready` signals that all have entered. Curator's layout is the same. A
barrier can be used for several rounds.

Our participants keep `ready` until the last participant of a round leaves, so that a participant that was disconnected
at the start still sees `ready`. kazoo's participants delete `ready` when the first participant leaves. If that is soon
after the start, other participants can miss the start.

Session expiry: the other participants no longer wait for a participant whose session has expired, neither at the start
nor at the end. A participant whose own session may have expired cannot know whether the other participants still wait.
So its body is cancelled before the session can expire, and `LockLost` is raised after it. A participant that waits for
the start enters again in its next session. A participant that waits for the end continues to wait. A body that raises
an error or is cancelled leaves without waiting.
Lost replies: znode names are unique, so that a participant counts once even if its create is repeated.
Fairness: all participants start together, each notified by one watch event. At the end, each waits for one other
participant, as in ZooKeeper's own recipe, and the last participant notifies all.
"""

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from math import inf
from types import TracebackType
from typing import Final

import anyio

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Check, Create, Delete, Op
from coord_client._runtime.blocks import guarded
from coord_client._runtime.misuse import async_only
from coord_client._runtime.retry import retry_forever
from coord_client._runtime.timeouts import seconds_of, waiting, within
from coord_client._runtime.validity import ValidityScope, least_margin
from coord_client.recipes._common.contenders import ContenderNode
from coord_client.recipes._common.recovery import clean_up
from coord_protocol.arguments import require_optional_seconds, require_type
from coord_protocol.errors import (
    ConnectionLost,
    LocalProtocolError,
    NodeExists,
    NoNode,
    RequestTimeout,
    SessionExpired,
    WaitTimeout,
)
from coord_protocol.paths import join, split
from coord_protocol.records import Stat

READY: Final = "ready"


@async_only
class DoubleBarrier:
    """One participant of a computation that starts and ends together; see the module docstring.

    - `client`: an open client.
    - `path`: the znode below which the participants meet.
    - `count`: number of participants.
    - `name`: shown to other clients; by default the client's name.
    - `timeout`: seconds to wait for the start; 0: start only if all other participants wait already; None: no limit.
    - `end_timeout`: seconds to wait for the other participants after the body; None: no limit.

    After either timeout, this participant leaves the barrier, and raises `WaitTimeout`.
    """

    def __init__(
        self,
        client: BaseClient,
        path: str,
        count: int,
        *,
        name: str | None = None,
        timeout: float | None = None,
        end_timeout: float | None = None,
    ) -> None:
        require_type("count", count, int)
        require_optional_seconds(timeout=timeout)
        seconds_of(end_timeout, "end_timeout")  # an invalid value must not fail only after the body
        self.path = path
        self.count = count
        self.name = name if name is not None else client.name
        self.timeout = timeout
        self.end_timeout = end_timeout
        self._client = client
        self._ready = join(path, READY)
        self._scope: AbstractAsyncContextManager[None] | None = None
        self._fence: Check | None = None

    def fence(self) -> Check:
        """Return a check that fails when this participant has left its latest round; see `Held.fence`."""
        if self._fence is None:
            raise LocalProtocolError(f"{self.path}: no round has started; call `fence` in the barrier's `with` block")
        return self._fence

    async def __aenter__(self) -> None:
        """Return when `count` participants have entered.

        Raises `WaitTimeout`. After any error, this client is not a participant.
        """
        if self._scope is not None:
            raise LocalProtocolError(f"{self.path}: this DoubleBarrier is in use; make one for each participant")
        self._scope = self._take_part()
        await self._scope.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        assert self._scope is not None, "only an entered object can be left"
        return await self._scope.__aexit__(kind, error, trace)

    @asynccontextmanager
    async def _take_part(self) -> AsyncIterator[None]:
        node = ContenderNode(self._client, self.path, self._client.session.unique_name(), self.name, sequence=False)
        clean_up_by = inf
        try:
            with within(self.timeout) as limit:
                members = await self._enter(node)
            if limit.cancelled_caught or members is None:
                clean_up_by = limit.deadline
                raise WaitTimeout(
                    f"{self.path}: fewer than {self.count} participants arrived within {self.timeout:g} s"
                )
            self._fence = Check(node.path, node.version)
            validity = ValidityScope(
                f"{self.path}: the other participants may have left the barrier",
                self._client.session.deadline,
                margin=least_margin(self._client.session.timeout),
            )
            with self._client.session.lifetime.guarding(validity, node.session_id):
                node.add_callback(validity.end)
                with guarded(validity):
                    yield
            validity.check()
            with waiting(self.end_timeout, f"{self.path}: the other participants have not finished"):
                await retry_forever(partial(self._leave, node, members))
        finally:
            self._scope = None
            node.unwatch()
            with anyio.CancelScope(deadline=clean_up_by):
                await clean_up(self._client, partial(self._remove, node))

    # Entering.

    async def _enter(self, node: ContenderNode) -> set[str] | None:
        """Wait for the start. Return the names of the participants of this round: at the end, we wait for them.

        Return None if `timeout` is 0 and participants are missing.
        """
        if not await retry_forever(partial(self._wait_for_beginning, node)):
            return None
        return set(await retry_forever(self._participants))

    async def _wait_for_beginning(self, node: ContenderNode) -> bool:
        while True:
            # `ready` is watched before we enter. kazoo's participants delete it when they start to leave, so we could
            # otherwise miss it if they finish at once.
            ready, change = await self._client.exists_and_watch(self._ready)
            try:
                _, ours = split(await node.ensure_created())
                names = await self._participants()
                if ours not in names:
                    node.forget()  # deleted by session expiry or by another client: enter again
                elif ready is not None and ready.czxid > node.token:
                    return True
                elif len(names) >= self.count and not change.has_fired:
                    await self._begin(ready)
                elif ready is not None:
                    # `ready` is from an earlier round whose last participants died or are about to leave. Delete it.
                    await self._try([Delete(self._ready)])
                elif self.timeout == 0 and not change.has_fired:
                    return False
                elif await node.wait_for(change) and not await self._is_round_older(node):
                    return True
            finally:
                change.cancel()

    async def _is_round_older(self, node: ContenderNode) -> bool:
        """Whether the round started before we entered. If `ready` is already deleted, the round included us."""
        ready = await self._client.exists(self._ready)
        return ready is not None and ready.czxid < node.token

    async def _begin(self, old: Stat | None) -> None:
        """Start the round: create a `ready` that is newer than the znodes of all participants."""
        await self._try([*([Delete(self._ready)] if old is not None else []), Create(self._ready)])

    async def _try(self, operations: list[Op]) -> None:
        """Try a transaction. It may fail because another participant did it first, or its reply may be lost.

        The caller checks the state again in any case.
        """
        try:
            await self._client.multi(operations)
        except (NodeExists, NoNode, RequestTimeout):
            return
        except ConnectionLost as error:
            if error.definite:
                raise

    async def _participants(self) -> list[str]:
        try:
            return sorted(name for name in await self._client.get_children(self.path) if name != READY)
        except NoNode:
            return []

    # Leaving.

    async def _leave(self, node: ContenderNode, members: set[str]) -> None:
        """Leave, and return when all participants of this round have left.

        Of the remaining participants, the first by name keeps its znode and waits for the last by name. All other
        participants delete their znodes and then wait for the first. So the first participant's znode exists until all
        others have left, and its deletion notifies them. Participants that entered after the start are ignored:
        otherwise slow participants of this round would wait for a participant that has already entered the next round.
        """
        _, ours = split(node.path)
        node.unwatch()
        while True:
            present = await self._participants()
            if ours not in present:
                node.forget()
            names = [name for name in present if name in members]
            if not names:
                return
            if names == [ours]:
                # kazoo's participants delete `ready` when they start to leave, so it may not exist.
                is_ready = await self._client.exists(self._ready) is not None
                await self._try([*([Delete(self._ready)] if is_ready else []), Delete(node.path)])
            elif ours in names and ours != names[0]:
                await node.leave()
                members.discard(ours)
            else:
                await self._wait_until_gone(names[-1] if ours in names else names[0])

    async def _remove(self, node: ContenderNode) -> None:
        """Delete our znode. Also delete `ready` if no participant is left, as after an error in the last body."""
        await node.try_leave()
        if await self._client.get_children(self.path) == [READY]:
            await self._client.delete(self._ready)

    async def _wait_until_gone(self, name: str) -> None:
        """Wait until the znode `name` is deleted. Returns earlier if it is changed or the session expires."""
        stat, change = await self._client.exists_and_watch(join(self.path, name))
        try:
            if stat is not None:
                with suppress(SessionExpired):
                    await change.wait()
        finally:
            change.cancel()
