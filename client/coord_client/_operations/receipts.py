"""Transactions that are applied exactly once, even if their answers are lost.

After a lost answer, a client can often read the tree to learn whether its request was applied. This method fails if
other clients may undo the change in the meantime: a queue item may have been taken out again, a counter may have
changed again. So each transaction here also writes a receipt, a znode that only this client writes, with its expected
version. If the first attempt was applied, the version check refuses the second attempt. No matter how late the first
attempt arrives, only one of the two attempts can be applied.

The cost is one more write per transaction, but no additional round trip. Receipts are ephemeral znodes below
`/_receipts` at the client's root, one for each concurrent transaction of a client. The receipts of clients with their
own `default_acl` are below `/_protected_receipts`, where every client may create znodes, but only their creators may
delete them. Both parents are containers: the servers delete them after the last receipt.

A client that may not create znodes there puts its receipts, named `_receipt-…`, below the highest znode on the recipe's
path that allows it. For example, a client with permissions only for the subtree `/app` puts them below `/app`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from coord_client._operations.parents import TransactionClient, create_in_containers
from coord_client._operations.transaction import Create, Op, Set
from coord_protocol.errors import (
    ApiError,
    BadVersion,
    ClientClosed,
    ConnectionLost,
    CoordError,
    NoAuth,
    NodeExists,
    NoNode,
    RequestTimeout,
    SessionExpired,
)
from coord_protocol.paths import join, parent_of, split
from coord_protocol.records import ACL, OPEN_ACL_UNSAFE, Permission

RECEIPTS: Final = "/_receipts"
PROTECTED_RECEIPTS: Final = "/_protected_receipts"
_PREFIX: Final = "_receipt-"
_ALL_MAY_CREATE: Final = ACL(Permission.CREATE, "world", "anyone")
_LAST_VERSION: Final = 2**31 - 1  # later versions are negative, and -1 would match any version


def is_receipt(path: str) -> bool:
    """Return whether the znode at a path of the server is a receipt. Its client may have a chroot."""
    parent, name = split(path)
    return parent.endswith((RECEIPTS, PROTECTED_RECEIPTS)) or name.startswith(_PREFIX)


class _ReceiptUnusable(Exception):
    """The receipt was deleted by another client or has its last version. The transaction was certainly not applied."""


class _Receipt:
    """One of this client's receipts, an ephemeral znode."""

    def __init__(self, path: str, session_id: int) -> None:
        self.path = path
        self.session_id = session_id
        self.is_unusable = False
        self.version: int | None = 0
        """Version of the znode; None if the outcome of its last write is unknown."""


class IdempotentCommits:
    """Commits transactions exactly once, see the module's docstring. Each client has one, for all its recipes."""

    def __init__(self, client: TransactionClient) -> None:
        self._client = client
        self._idle: list[_Receipt] = []
        is_open = client.default_acl == OPEN_ACL_UNSAFE
        self._parent = RECEIPTS if is_open else PROTECTED_RECEIPTS
        self._parent_acl = client.default_acl if is_open else (*client.default_acl, _ALL_MAY_CREATE)

    async def commit(self, *operations: Op, home: str | None = None) -> None:
        """Apply all of `operations` or none, exactly once. Raises the errors of `Client.multi`.

        `home`: the deepest znode that may get a receipt as a child; by default the parent of the first operation's
        path.

        Raises `ConnectionLost` if no server is reached within the client's `retry_timeout`, and `SessionExpired` if the
        session ends before the outcome is known. `definite` of these errors is True if the transaction was not applied.
        """
        if not operations:
            return
        while True:
            receipt = self._take_idle() or await self._create(home or parent_of(operations[0].path))
            try:
                await self._commit(receipt, operations)
                return
            except _ReceiptUnusable:
                receipt.is_unusable = True
            finally:
                if not receipt.is_unusable:
                    self._idle.append(receipt)

    async def _commit(self, receipt: _Receipt, operations: tuple[Op, ...]) -> None:
        version = await self._version_of(receipt)
        if version == _LAST_VERSION:
            raise _ReceiptUnusable
        receipt.version = None  # until the outcome is known
        is_definite = True
        while True:
            # The transaction must be sent in the receipt's session. No task switch happens between this check and the
            # moment when the request is queued.
            if self._client.session.session_id != receipt.session_id:
                raise SessionExpired(definite=is_definite)
            try:
                await self._client.multi([Set(receipt.path, b"", version), *operations])
            except (ConnectionLost, RequestTimeout) as error:
                if error.definite:
                    raise ConnectionLost(str(error), definite=is_definite) from None
                is_definite = False
            except (SessionExpired, ClientClosed) as error:
                raise type(error)(str(error), definite=is_definite and error.definite) from None
            except ApiError as error:
                if error.op_index == 0 and is_definite and isinstance(error, NoNode):
                    raise _ReceiptUnusable from None
                if error.op_index == 0 and (is_definite or not isinstance(error, BadVersion)):
                    raise CoordError(f"{receipt.path}: another client wrote or deleted our receipt") from error
                if error.op_index == 0:
                    receipt.version = version + 1
                    return  # an earlier attempt was applied
                if error.op_index is not None:
                    receipt.version = version
                    error.op_index -= 1
                raise
            else:
                receipt.version = version + 1
                return

    def _take_idle(self) -> _Receipt | None:
        while self._idle:
            receipt = self._idle.pop()
            if receipt.session_id == self._client.session.session_id:
                return receipt
        return None

    async def _create(self, home: str) -> _Receipt:
        client = self._client
        name = client.session.unique_name()
        with suppress(NoAuth):
            return await self._create_at(
                join(self._parent, name), partial(create_in_containers, client, acl=self._parent_acl)
            )
        parent = "/"
        for component in home.split("/")[1:]:
            parent = join(parent, component)
            with suppress(NoAuth, NoNode):
                return await self._create_at(join(parent, f"{_PREFIX}{name}"), lambda create: client.multi([create]))
        raise NoAuth(home, "the client must create a receipt: give it the permission CREATE here or on an ancestor")

    async def _create_at(self, path: str, apply: Callable[[Create], Awaitable[object]]) -> _Receipt:
        client = self._client
        while True:
            await client.session.wait_connected()
            receipt = _Receipt(path, client.session.session_id)
            try:
                await apply(Create(path, ephemeral=True))
            except NodeExists:
                return receipt  # the name is random, so an earlier attempt of ours has created the znode
            except (ConnectionLost, RequestTimeout) as error:
                if error.definite:
                    raise  # none of the caller's operations was sent
            else:
                return receipt

    async def _version_of(self, receipt: _Receipt) -> int:
        if receipt.version is not None:
            return receipt.version
        await self._client.sync(receipt.path)
        stat = await self._client.exists(receipt.path)
        if stat is None:
            raise (
                _ReceiptUnusable
                if self._client.session.session_id == receipt.session_id
                else SessionExpired(definite=True)
            )
        return stat.version
