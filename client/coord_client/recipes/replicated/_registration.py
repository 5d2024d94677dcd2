"""The ephemeral znode of a record that exists only while its process runs: see `Replicated.register`."""

from contextlib import suppress

import anyio

from coord_client._checks import Check
from coord_client._operations.base_client import BaseClient
from coord_client._operations.parents import Parent, commit_below
from coord_client._operations.transaction import Create, Delete, Extension, Op, commit
from coord_client._runtime.logs import log
from coord_client._runtime.retry import TEMPORARY
from coord_client.recipes.replicated._batch import build_checks
from coord_client.recipes.replicated._keys import escape
from coord_protocol.errors import ApiError, BadVersion, CoordError, LockLost, NodeExists, SessionExpired
from coord_protocol.extensions.znodes import ANY_ZXID
from coord_protocol.paths import join
from coord_protocol.records import Stat

LatestRegistrations = dict[str, "Registration"]
"""For each path, the registration that one client has begun last, in any of its replicas, until its block ends.

The znodes of one client's registrations have the same owner, so the servers cannot tell them apart.
"""


class Registration:
    """The record `key` of the mapping at `parent`. The record is created only while `fence` holds."""

    def __init__(
        self,
        client: BaseClient,
        parent: str,
        key: str,
        data: bytes,
        fence: tuple[Check, ...],
        latest: LatestRegistrations,
    ) -> None:
        self._client = client
        self._latest = latest
        self._parent = parent
        self._key = key
        self._path = join(parent, escape(key))
        self.data = data
        """The latest data that this replica has committed for the key."""
        self.data_in_doubt: set[bytes] = set()
        """The data of later commits whose outcomes are unknown."""
        self.fence = fence
        self.deleted_mzxid = 0
        """`Stat.mzxid` of the znode that `end` deleted; 0 if it deleted nothing."""
        self._may_exist = False
        """Whether a creation has succeeded, or has an unknown outcome."""
        self._has_predecessor = False
        """Whether an ended registration has left the deletion of its znode to this one."""
        self._session_id = 0
        """This client's latest session that owned the znode. A lagging server may still show it after it expired."""
        self.is_expected = False
        """Whether the record exists, or `keep` is about to create it again. False after a refusal to do that."""
        self._waiting = anyio.CancelScope()
        """Scope of the latest wait of `keep`."""

    async def begin(self) -> None:
        """Create the znode, replacing another session's znode. Raises `NodeExists` for a persistent znode."""
        self._latest[self._path] = self
        stat = None
        while True:
            # Delete and create in one transaction, so that the other session cannot recreate its znode in between.
            deletion: list[Op | Extension] = [] if stat is None else self._build_deletion(stat)
            with suppress(NodeExists, BadVersion, SessionExpired):
                await self._create(deletion)
                return

            # A former holder must not replace the registration of its successor.
            self._client.session.lifetime.require_pinned_session(definite=not self._may_exist)
            stat = await self._client.exists(self._path)
            if stat is not None and not stat.ephemeral_owner:
                raise NodeExists(self._path, "it is a persistent record; delete it, or register another key")

    async def keep(self) -> None:
        """Create the znode if it is missing, and otherwise wait for its next change.

        This never replaces a znode, because two processes with the same key would then replace each other forever.
        """
        try:
            await self._create_or_watch()
        except (ApiError, LockLost) as error:
            if not isinstance(error, TEMPORARY):
                self._warn(error)
            raise

    async def _create_or_watch(self) -> None:
        stat, watch = await self._client.exists_and_watch(self._path)
        try:
            if stat is None:
                with suppress(NodeExists):
                    await self._create([])
            else:
                self._check_owner(stat)
                with anyio.CancelScope() as self._waiting:
                    await watch.wait()
        finally:
            watch.cancel()

    def on_committed(self, data: bytes) -> None:
        """Remember the data that this replica has written, in case the record must be created again."""
        self.data = data
        self.data_in_doubt.clear()

    def on_seen(self, data: bytes | None) -> None:
        """Learn from the record's current data that a commit with an unknown outcome has taken effect."""
        if data in self.data_in_doubt:
            self.data = data

    def check_again(self) -> None:
        """End the wait of `keep`. A server drops its watch silently if the znode changes while it is unreadable."""
        self._waiting.cancel()

    def withdraw(self) -> None:
        """Note that the block has ended. Call this before `end`, which may have to wait for a connection."""
        if self._latest.get(self._path) is self:
            del self._latest[self._path]

    async def end(self) -> None:
        """Delete the znode, unless another session owns it, or this client has begun to register the key again."""
        if not self._may_exist and not self._has_predecessor:
            return  # if this session has such a znode, it belongs to another replica

        await self._client.sync(self._path)  # this server may lag behind the server that received the creation
        while True:
            stat = await self._client.exists(self._path)
            if stat is None or not self._is_ours(stat):
                return
            if successor := self._latest.get(self._path):
                successor._has_predecessor = True  # it replaces the znode, or deletes it if it is refused
                return
            with suppress(BadVersion):
                await commit(self._client.session, (), self._build_deletion(stat))
                self.deleted_mzxid = stat.mzxid
                return

    def _check_owner(self, stat: Stat) -> None:
        """Remember the session if the existing znode is ours, and warn if it belongs to another client."""
        if self._is_ours(stat):
            self._session_id = stat.ephemeral_owner
            self.is_expected = True
        elif not stat.ephemeral_owner:
            self._warn("its key has an ordinary record; delete that record")
        elif stat.ephemeral_owner != self._session_id:
            self._warn(
                "another process has registered its key; give each process its own key, unless they share a lock"
            )

    def _warn(self, reason: object) -> None:
        """Stop expecting the record, and log that once, until the record is registered again."""
        if self.is_expected:
            self.is_expected = False
            log.warning("%s: cannot register the record again: %s", self._path, reason)

    def _is_ours(self, stat: Stat) -> bool:
        return stat.ephemeral_owner != 0 and stat.ephemeral_owner == self._client.session_id

    async def _create(self, first: list[Op | Extension]) -> None:
        """Create the znode, in one transaction that starts with the operations `first`."""
        operations = [*first, Create(self._path, self.data, ephemeral=True), *self.fence]
        may_have_existed = self._may_exist
        self._may_exist = True
        try:
            # The parent is automatic, so that an empty group disappears. An update creates a persistent parent instead,
            # because ordinary records are meant to last.
            await commit_below(self._client, Parent(self._parent), operations)
        except CoordError as error:
            if error.definite or isinstance(error, LockLost):  # a lost grant refuses the whole transaction
                self._may_exist = may_have_existed
            raise

    def _build_deletion(self, stat: Stat) -> list[Op | Extension]:
        """Return the operations that delete the znode, provided that it still has this `Stat`.

        They check the mzxid, because a znode that was created again may have the same version.
        """
        return [*build_checks(self._parent, ANY_ZXID, {self._key: stat.mzxid}), Delete(self._path)]
