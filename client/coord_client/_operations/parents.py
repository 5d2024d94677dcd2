"""Creation of a recipe's znode, with containers as its missing parents."""

from __future__ import annotations

from typing import Protocol

from coord_client._operations.transaction import Check, Create, Op, OpResult
from coord_client._session.session import Session
from coord_protocol.errors import NoAuth, NodeExists, NoNode
from coord_protocol.paths import parent_of
from coord_protocol.records import ACL, Stat


class TransactionClient(Protocol):
    """The part of `BaseClient` that this module and `coord_client._operations.receipts` use. `BaseClient` depends on
    both."""

    session: Session
    default_acl: tuple[ACL, ...]

    async def multi(self, operations: list[Op]) -> list[OpResult]: ...

    async def ensure_path(self, path: str) -> None: ...

    async def exists(self, path: str) -> Stat | None: ...

    async def sync(self, path: str) -> None: ...


async def create_in_containers(
    client: TransactionClient,
    create: Create,
    *more: Op,
    acl: tuple[ACL, ...] | None = None,
    is_parent_missing: bool = False,
) -> str:
    """Apply `create` and `more`, and return the new znode's path. Missing parents become containers with `acl`.

    The parents and the znode are created in one transaction, because servers never delete a container that has not had
    a child. A missing chroot becomes a persistent znode.

    A refused write takes as long as a successful write. So after one refusal, reads find all missing parents. Pass
    `is_parent_missing` if a create of this znode has just failed with `NoNode`: the reads then come first.

    ZooKeeper has no `Create.automatic`, so there the parents become persistent znodes too. An ordinary container is
    not used, because it would be deleted with any data that an application has stored in it.
    """
    parents = await _missing_parents(client, create.path) if is_parent_missing else []
    while True:
        creates = [*(Create(parent, acl=acl, automatic=True) for parent in parents), create]
        if not client.session.has_extensions:
            creates = [one._replace(automatic=False) for one in creates]
        try:
            return str((await client.multi([*creates, *more]))[len(parents)])
        except NoNode as error:
            if error.op_index != 0 or Check(parent_of(create.path)) in more:  # creating it would defeat the check
                raise
        except NodeExists as error:
            if not parents or error.op_index != 0:  # otherwise another client has created a parent in the meantime
                raise
        parents = await _missing_parents(client, create.path)


async def _missing_parents(client: TransactionClient, path: str) -> list[str]:
    """Return the missing ancestors of `path`, from the top down. Create the chroot if it is missing."""
    missing: list[str] = []
    while not await _exists(client, path := parent_of(path)):
        if path == "/":
            await client.ensure_path("/")
            break
        missing.insert(0, path)
    return missing


async def _exists(client: TransactionClient, path: str) -> bool:
    try:
        return await client.exists(path) is not None
    except NoAuth:  # only an existing znode has an ACL
        return True
