"""Claims the items of one directory, and waits for a free item."""

from collections.abc import Collection
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

import anyio

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Extension, commit
from coord_client._runtime.retry import RETRY_PAUSE
from coord_client._session.request import ANSWER_OFFSET, Request, RequestState
from coord_client._session.watches import Watch
from coord_client.recipes._common.contender import LOSS_MARK_REFUSALS, loss_mark
from coord_client.recipes._common.recovery import clean_up
from coord_client.recipes.queue._retries import ConsumerHealth, Verdict
from coord_protocol.errors import NoAuth, NodeExists, NoNode, NotEmpty, SessionExpired
from coord_protocol.paths import join, parent_of, split
from coord_protocol.queues import (
    ERROR,
    MAX_TEXT_LENGTH,
    ClaimRequest,
    ClaimResponse,
    Settlement,
    SettleRequest,
    is_item_name,
)
from coord_protocol.requests import OpCode

SETTLED_AT_ONCE: Final = 100
"""Number of free items in one transaction. If another client takes one of them, the transaction is repeated."""


class ItemClaim(NamedTuple):
    """This session's claim of an item."""

    path: str
    """Path of the claim's znode."""
    token: int
    session_id: int
    attempt: int
    data: bytes | None
    """Data of the item; None if the client may not read the item."""
    error: str
    watch: Watch
    """Watch of the claim's znode."""


def settlement(claim: str, verdict: Verdict) -> Extension:
    """Return the operation that ends the claim whose znode is `claim`: see `SettleRequest`."""
    # The text of an exception can have lone surrogates, which UTF-8 cannot encode.
    error = verdict.error[:MAX_TEXT_LENGTH].encode(errors="replace").decode()
    return Extension(claim, OpCode.SETTLE, lambda full: SettleRequest(full, verdict.how, verdict.delay_ms, error))


class Claims:
    """The claims of one `Queue` object."""

    def __init__(self, client: BaseClient, directory: str, retry_delay_ms: int) -> None:
        self._client = client
        self.directory = directory
        self._retry_delay_ms = retry_delay_ms
        self.health = ConsumerHealth(retry_delay_ms / 1000)
        self._first_waiter = anyio.Lock(fast_acquire=True)
        """A connection gets one event for a free item. So only one task waits for it, and the others wait behind."""

    async def require_coord(self) -> None:
        await self._client.session.require_extensions(f"{self.directory}: a queue needs coord's servers")

    async def settle(self, claim: str, verdict: Verdict) -> None:
        """End the claim whose znode is `claim`. Raises `NoNode` if the claim has ended."""
        send, end = partial(commit, self._client.session, self._client.default_acl, ()), [settlement(claim, verdict)]
        if not verdict.is_attempt:
            end = [settlement(claim, Verdict(Settlement.UNDO)), settlement(parent_of(claim), verdict)]
        if verdict.is_lost:
            with suppress(*LOSS_MARK_REFUSALS):
                await send(first=[loss_mark(claim), *end])
                return
        await send(first=end)

    async def settle_free(self, names: Collection[str] | None, how: Settlement) -> list[str]:
        """Move or delete the named items, or else all items. Skip held items, and return the other names."""
        client, settled = self._client, []
        await self.require_coord()
        found = sorted(filter(is_item_name, await self._candidates(names)))
        for start in range(0, len(found), SETTLED_AT_ONCE):
            batch = found[start : start + SETTLED_AT_ONCE]
            while batch:
                operations = [settlement(join(self.directory, name), Verdict(how)) for name in batch]
                try:
                    await commit(client.session, client.default_acl, operations)
                except (NoNode, NotEmpty, NodeExists) as error:
                    batch.remove(split(error.path)[1])
                else:
                    settled += batch
                    break
        return settled

    async def _candidates(self, names: Collection[str] | None) -> Collection[str]:
        """Return the names to settle. Each missing name costs a request, so many names are compared with a list."""
        if names is not None and len(names) <= SETTLED_AT_ONCE:
            return names
        await self._client.sync(self.directory)
        try:
            children = await self._client.get_children(self.directory, in_pages=True)
        except NoNode:
            return []
        return children if names is None else [name for name in children if name in names]

    async def claim_now(self) -> ItemClaim | None:
        """Claim the first due item, or return None."""
        while True:
            with suppress(SessionExpired):  # a claim ends with its session, so even a sent claim can be repeated
                found = await self._request(waits=False)
                return found if isinstance(found, ItemClaim) else None

    async def claim(self, deadline: float) -> ItemClaim | None:
        """Claim the first due item, or wait for one until `deadline`. The deadline does not end a request."""
        found = await self._request(waits=True)
        if isinstance(found, ItemClaim):
            return found
        try:
            with anyio.CancelScope(deadline=deadline) as waiting:
                await self._first_waiter.acquire()
            if waiting.cancelled_caught:
                return None
            try:
                while not isinstance(found, ItemClaim):
                    if not await _wait_for_item(found, deadline):
                        return None
                    found = await self._request(waits=True)
                return found
            finally:
                self._first_waiter.release()
        finally:
            if isinstance(found, Watch):
                found.cancel()

    async def _request(self, *, waits: bool) -> ItemClaim | Watch | None:
        """Send one claim. If no item is free, return the watch for a free item, or None if the server has set none."""
        session, watch = self._client.session, Watch()
        full = session.chroot.to_server(self.directory)
        health = self.health.at(anyio.current_time())
        record = ClaimRequest(full, self._client.name[:MAX_TEXT_LENGTH], self._retry_delay_ms, waits, health)
        request = Request(OpCode.CLAIM, record.encode(), full, watch=watch)
        await session.wait_connected()
        await self.require_coord()
        session_id, request.is_bound = session.session_id, True
        try:
            response = _response_of(await session.call(request))
            if not response.path:
                return watch if response.is_watched else None
            path = session.chroot.to_client(response.path)
            claim = ItemClaim(path, request.zxid, session_id, response.attempt, response.data, response.error, watch)
            return claim if response.is_watched and response.data is not None else await self._complete(claim)
        except BaseException:
            watch.cancel()
            if request.xid and not request.err:
                await clean_up(self._client, partial(self._undo, request))
            raise

    async def _complete(self, claim: ItemClaim) -> ItemClaim | None:
        """Read and watch what a reply lacks. Return None if another client has deleted the claim meanwhile."""
        client, item = self._client, parent_of(claim.path)
        claim.watch.cancel()
        try:
            data, _ = await client.get(item)
            error = b""
            with suppress(NoNode):
                error, _ = await client.get(join(item, ERROR))
            _, watch = await client.get_and_watch(claim.path)
        except NoNode:
            return None
        except NoAuth:
            return claim._replace(data=None)
        return claim._replace(data=data, error=error.decode(errors="replace"), watch=watch)

    async def _undo(self, request: Request) -> None:
        """Return the item of a claim whose caller has stopped waiting, and take back the attempt."""
        session = self._client.session
        await session.wait_for_outcome(request)
        if request.state is RequestState.ANSWERED and not request.err and (path := _response_of(request).path):
            await self.settle(session.chroot.to_client(path), Verdict(Settlement.UNDO))


async def _wait_for_item(watch: Watch | None, deadline: float) -> bool:
    """Wait until an item may be free. Return False at the deadline."""
    with anyio.CancelScope(deadline=deadline):
        await (anyio.sleep(RETRY_PAUSE) if watch is None else watch.wait())
        return True
    return False


def _response_of(request: Request) -> ClaimResponse:
    if len(request.frame) == ANSWER_OFFSET:  # the recalled outcome of a claim without an item
        return ClaimResponse("", 0, None, "", is_watched=False)
    return ClaimResponse.decode(request.frame, ANSWER_OFFSET)
