"""The ephemeral znode of a record that exists only while its process runs: see `Replicated.register`."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from coord_client._checks import Check
from coord_client._operations.base_client import BaseClient
from coord_client._operations.parents import Parent, commit_below
from coord_client._operations.transaction import Create, Delete, Extension, Op, commit
from coord_client.recipes.replicated._batch import checks_of
from coord_client.recipes.replicated._keys import escape
from coord_protocol.errors import BadVersion, NodeExists, SessionExpired
from coord_protocol.extensions import ANY_ZXID
from coord_protocol.paths import join
from coord_protocol.records import Stat


class Registration:
    """The record `key` of the mapping at `parent`. `data` returns the latest data that this process has written."""

    def __init__(
        self, client: BaseClient, parent: str, key: str, data: Callable[[], bytes], fence: tuple[Check, ...]
    ) -> None:
        self._client = client
        self._parent = parent
        self._key = key
        self._path = join(parent, escape(key))
        self._data = data
        self._fence = fence

    async def begin(self) -> None:
        """Create the znode, in place of another session's znode. Raises `NodeExists` for a persistent znode."""
        stat = None
        while True:
            with suppress(NodeExists, BadVersion, SessionExpired):
                # One transaction: otherwise the other session could create its znode again in between.
                return await self._create(self._deletion(stat) if stat else [])
            stat = await self._client.exists(self._path)
            if stat is not None and not stat.ephemeral_owner:
                raise NodeExists(self._path, "it is a persistent record; delete it, or register another key")

    async def keep(self) -> None:
        """Create the znode if it is missing, and otherwise wait for its next change.

        This replaces no znode, because two processes with the same key would then replace each other without end.
        """
        stat, watch = await self._client.exists_and_watch(self._path)
        try:
            with suppress(NodeExists):
                await (self._create([]) if stat is None else watch.wait())
        finally:
            watch.cancel()

    async def end(self) -> None:
        """Delete the znode, unless another session owns it."""
        await self._client.sync(self._path)  # this server may lag behind the server that has received the creation
        while (stat := await self._client.exists(self._path)) and self._is_ours(stat):
            with suppress(BadVersion):
                await commit(self._client.session, (), self._deletion(stat))
                return

    def _is_ours(self, stat: Stat) -> bool:
        return stat.ephemeral_owner != 0 and stat.ephemeral_owner == self._client.session_id

    async def _create(self, before: list[Op | Extension]) -> None:
        operations = [*before, Create(self._path, self._data(), ephemeral=True), *self._fence]
        await commit_below(self._client, Parent(self._parent), operations)

    def _deletion(self, stat: Stat) -> list[Op | Extension]:
        """Return the operations that delete the znode with this `Stat`. A version would also fit a later znode."""
        return [*checks_of(self._parent, ANY_ZXID, {self._key: stat.mzxid}), Delete(self._path)]
