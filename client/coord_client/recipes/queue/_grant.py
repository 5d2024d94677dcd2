"""The life of a claim, from the start of its body to its settlement."""

from collections.abc import Sequence
from enum import Enum, auto
from typing import Final

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Check, Op, commit
from coord_client._runtime.life_cycle import Phase
from coord_client._runtime.validity import ValidityScope, least_margin
from coord_client._session.watches import WatchEvent
from coord_client.recipes.queue._claims import ItemClaim, settlement
from coord_client.recipes.queue._retries import Verdict
from coord_protocol.errors import CoordError, LockLost, NoNode, SessionExpired
from coord_protocol.paths import parent_of
from coord_protocol.queues import Settlement

_CLAIM_DELETED: Final = "the item or our claim was deleted"


class ItemState(Enum):
    """State of a held item. Its `ValidityScope` says whether the claim is lost."""

    HELD = auto()

    SETTLING = auto()
    """A call waits for the transaction that ends the claim."""

    IN_DOUBT = auto()
    """That call has ended without an outcome. The transaction may still be applied."""

    SETTLED = auto()
    """The item has left its directory."""

    GIVEN_BACK = auto()
    """The body is cancelled, and its end returns the item to the queue as after a failed attempt."""

    HANDED_OVER = auto()
    """The item is given back in a planned stop. The attempt does not count, as the item has not failed."""


class ItemGrant:
    """The right of this client to work on one item."""

    def __init__(self, client: BaseClient, claim: ItemClaim) -> None:
        self.claim = claim
        self.state = ItemState.HELD
        self._client = client
        self._item = parent_of(claim.path)
        session = client.session
        self.validity = ValidityScope(self._item, session.deadline, margin=least_margin(session.timeout), is_job=True)
        claim.watch.add_callback(self._on_claim_changed)

    @property
    def is_over(self) -> bool:
        return self.state in (ItemState.SETTLED, ItemState.GIVEN_BACK, ItemState.HANDED_OVER)

    def give_back(self) -> None:
        self._client.session.require_own_loop()
        if self.validity.phase is not Phase.RELEASED:
            if self.state is not ItemState.SETTLED:
                self.state = ItemState.HANDED_OVER if self.validity.phase is Phase.STOPPING else ItemState.GIVEN_BACK
            self.validity.release()

    async def settle(self, how: Settlement, operations: Sequence[Op]) -> None:
        """Remove the item from its directory, in one transaction with `operations`: see `Item.consume`."""
        if self.is_over:
            raise RuntimeError(f"{self._item} was already consumed or given back")
        if self.validity.lost is not None:
            raise self.loss_error(self.validity.lost)
        # The settlement comes first, so that it makes room in a full quota. It deletes the claim, so a check of the
        # item's own fence would fail. A check that succeeds takes its place, so that `op_index` stays correct.
        own, directory = self.claim.path, Check(parent_of(self._item))
        operations = [directory if isinstance(each, Check) and each.path == own else each for each in operations]
        client, before, self.state = self._client, self.state, ItemState.SETTLING
        try:
            await commit(client.session, client.default_acl, operations, first=[settlement(own, Verdict(how))])
        except CoordError as error:
            if error.definite and self.state is ItemState.SETTLING:
                self.state = before
            is_gone = isinstance(error, NoNode) and error.op_index is None  # only the settlement has no index
            if is_gone:
                self.validity.end(_CLAIM_DELETED)
            if is_gone or isinstance(error, SessionExpired):
                raise self.loss_error(self.validity.lost or str(error)) from error
            raise
        else:
            self.state = ItemState.SETTLED
        finally:
            if self.state is ItemState.SETTLING:
                self.state = ItemState.IN_DOUBT
            if self.state is not ItemState.SETTLED and self.claim.watch.has_fired:
                self.validity.end(_CLAIM_DELETED)

    def _on_claim_changed(self, event: WatchEvent) -> None:
        if self.state is ItemState.HELD:
            self.validity.end(f"another client changed its znode: {event.type.name}")
        elif self.state is ItemState.IN_DOUBT:
            self.validity.end(_CLAIM_DELETED)

    def loss_error(self, why: str) -> LockLost:
        is_definite = self.state not in (ItemState.SETTLING, ItemState.IN_DOUBT)
        error = LockLost(f"{self._item}: {why}{'' if is_definite else '; it may have been consumed by us'}")
        error.definite = is_definite
        return error
