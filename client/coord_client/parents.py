"""Creation of a recipe's znode, with containers as its missing parents."""

from __future__ import annotations

from typing import Protocol

from coord_client.session import Session
from coord_client.transaction import Check, Create, Op, OpResult
from coord_protocol.errors import BadArguments, NodeExists, NoNode
from coord_protocol.paths import parent_of
from coord_protocol.records import ACL, Stat


class TransactionClient(Protocol):
    """The part of `BaseClient` that this module and `coord_client.idempotence` use. `BaseClient` depends on both."""

    session: Session
    default_acl: tuple[ACL, ...]

    async def multi(self, operations: list[Op]) -> list[OpResult]: ...

    async def ensure_path(self, path: str) -> None: ...

    async def exists(self, path: str) -> Stat | None: ...

    async def sync(self, path: str) -> None: ...


async def create_in_containers(
    client: TransactionClient, create: Create, *more: Op, acl: tuple[ACL, ...] | None = None
) -> str:
    """Apply `create` and `more`, and return the new znode's path. Missing parents become containers with `acl`.

    The parents and the znode are created in one transaction, because servers never delete a container that has not had
    a child. A missing chroot becomes a persistent znode.

    If the servers do not know `Create.automatic`, the parents become persistent znodes too. An ordinary container is
    not used, because it would be deleted with any data that an application has stored in it.
    """
    creates = [create]
    has_automatic = client.session.has_extensions
    while True:
        if not has_automatic:
            creates = [one._replace(automatic=False) for one in creates]
        try:
            return str((await client.multi([*creates, *more]))[len(creates) - 1])
        except NoNode as error:
            parent = parent_of(creates[0].path)
            if error.op_index != 0 or Check(parent) in more:  # creating a checked parent would defeat the check
                raise
            if parent == "/":
                await client.ensure_path("/")
            else:
                creates.insert(0, Create(parent, acl=acl, automatic=True))
        except BadArguments:
            if not creates[0].automatic:
                raise
            has_automatic = False  # some members have an earlier release
        except NodeExists as error:
            if len(creates) == 1 or error.op_index != 0:
                raise
            del creates[0]  # another client has created this parent in the meantime
