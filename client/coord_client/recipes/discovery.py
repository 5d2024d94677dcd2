"""Service discovery: which instances of a service exist, and their addresses.

    registry = ServiceRegistry(client, "/services")
    async with registry.register(Service("mail", address="10.0.0.7", port=25, metadata={"zone": "b"})) as registration:
        await registration.update(metadata={"zone": "b", "load": 0.7})

        async with registry.watch("mail") as changes:      # usually in another process
            async for instances in changes:                # the current list, then each newer one
                print([each.address for each in instances if each.enabled])
                break

The layout and the JSON format are those of Curator's x-discovery: `<base>/<service name>/<instance id>`, an ephemeral
znode with a `ServiceInstance` as data. So services in Java and in Python find each other. Curator's `payload` is called
`metadata` here and can be any JSON value. Java needs a key "@class" in the metadata to create an object of a class;
otherwise Java creates a Map.

`watch` yields complete lists instead of single changes, because a load balancer needs the complete list. A slow reader
skips lists that were replaced in the meantime, but always receives the newest. So no reader can fall too far behind.

When the session expires, the server deletes the registration, because the process may be dead. If the process is alive,
it registers again in its next session. It also registers again if another client deletes the znode. The body of
`register` is not cancelled. Without a connection, `watch` yields nothing new: as in Curator, the last list stays in
use. `watch` is based on `coord_client.recipes.tree_cache`, which describes how stale a list may be.

Znodes whose data is not a valid `ServiceInstance` are left out, so that they cannot hide the valid ones; `refused`
returns them. If the client may not read a znode, `instances` and `watch` raise `NoAuth`.
"""

from __future__ import annotations

import json
import time
import uuid
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final

import anyio

from coord_client._operations.base_client import BaseClient
from coord_client._operations.parents import Parent, commit_below
from coord_client._operations.transaction import Check, Create, Delete, Set, fencing
from coord_client._runtime.blocks import current_blocks, on_behalf_of
from coord_client._runtime.event_loop import Mailbox
from coord_client._runtime.misuse import scope_function
from coord_client._runtime.retry import repeat_until_closed
from coord_client._runtime.streams import Stream, changes_of
from coord_client._session.watches import Watch
from coord_client._znode import Znode
from coord_client.recipes._common.background import running
from coord_client.recipes._common.recovery import clean_up
from coord_client.recipes.tree_cache import TreeCache
from coord_protocol.errors import (
    BadVersion,
    LocalProtocolError,
    NoAuth,
    NodeExists,
    NoNode,
    RequestTooLarge,
    SessionExpired,
)
from coord_protocol.paths import join, parent_of

__all__ = ["Registration", "Service", "ServiceRegistry"]

DYNAMIC: Final = "DYNAMIC"
"""Type of instances whose znode is ephemeral. Curator has other types, which this module can only read."""


@dataclass(frozen=True, slots=True)
class Service:
    """One instance of a service. All fields except the name and the id are optional.

    `address`, `port` and `ssl_port` say where the instance listens. `type` is Curator's `ServiceType`; only "DYNAMIC"
    instances can be registered.
    """

    name: str
    """Name of the service; must be a valid znode name."""
    address: str | None = None
    port: int | None = None
    ssl_port: int | None = None
    metadata: Any = None
    """Any JSON value. Curator calls it `payload`."""
    id: str = field(default_factory=lambda: str(uuid.uuid4()))
    """Id of the instance; must be a valid znode name. A new registration of the same id replaces the old
    registration."""
    registered_ms: int = field(default_factory=lambda: time.time_ns() // 1_000_000)
    """Time of the registration in ms since the epoch (wall clock)."""
    type: str = DYNAMIC
    uri_spec: Any = None
    """Curator's URI template, as JSON: `{"parts": [{"value": "port", "variable": true}, …]}`."""
    enabled: bool = True
    """False if the instance is running but should not be used."""

    def to_json(self) -> bytes:
        """Encode the instance as Curator's `ServiceInstance`."""
        document = {
            "name": self.name,
            "id": self.id,
            "address": self.address,
            "port": self.port,
            "sslPort": self.ssl_port,
            "payload": self.metadata,
            "registrationTimeUTC": self.registered_ms,
            "serviceType": self.type,
            "uriSpec": self.uri_spec,
            "enabled": self.enabled,
        }
        return json.dumps(document, ensure_ascii=False, separators=(",", ":")).encode()


def service_of(data: bytes) -> Service | None:
    """Parse a `ServiceInstance`. Return None if `data` is not valid. Unknown fields are ignored.

    >>> service_of(b'{"name": "mail", "id": "7", "port": 25}')
    Service(name='mail', address=None, port=25, ssl_port=None, metadata=None, id='7', registered_ms=0, type='DYNAMIC', \
uri_spec=None, enabled=True)
    >>> service_of(b'{"name": "mail", "id": "7", "port": "25"}') is None
    True
    """
    try:
        document = json.loads(data)
    except (ValueError, RecursionError):
        return None
    if not isinstance(document, dict):
        return None
    service = Service(
        name=document.get("name"),  # type: ignore[arg-type]  # checked below
        address=document.get("address"),
        port=document.get("port"),
        ssl_port=document.get("sslPort"),
        metadata=document.get("payload"),
        id=document.get("id"),  # type: ignore[arg-type]
        registered_ms=document.get("registrationTimeUTC", 0),
        type=document.get("serviceType", DYNAMIC),
        uri_spec=document.get("uriSpec"),
        enabled=document.get("enabled", True),
    )
    return service if _is_well_formed(service) else None


def _is_well_formed(service: Service) -> bool:
    ports = [port for port in (service.port, service.ssl_port) if port is not None]
    return (
        all(type(text) is str for text in (service.name, service.id, service.type))
        and all(type(number) is int for number in (*ports, service.registered_ms))
        and (service.address is None or type(service.address) is str)
        and type(service.enabled) is bool
    )


class Registration:
    """A registered service, while the scope of `ServiceRegistry.register` is open."""

    def __init__(self, client: BaseClient, path: str, service: Service, fence: Check | None) -> None:
        self.path = path
        """Path of the instance's znode."""
        self._client = client
        self._service = service
        self._fencing = fencing(fence)
        self._is_registered = False
        self._is_displaced = False
        self._is_withdrawn = False
        self._update_lock = anyio.Lock(fast_acquire=True)

    @property
    def service(self) -> Service:
        """Service as last passed to `register` or `update`."""
        return self._service

    @property
    def is_registered(self) -> bool:
        """Whether our znode exists, as far as we know.

        False after session expiry or a deletion until we have registered again, and while another client has registered
        the same id.
        """
        return self._is_registered

    async def update(self, metadata: Any = ..., *, enabled: bool | None = None, fence: Check | None = None) -> None:
        """Change `metadata` or `enabled`; an argument that is not given keeps its value.

        If the service is not registered now, its next registration uses the new values. Raises `ConnectionLost` if the
        outcome is unknown; later registrations use the new values in any case. Raises `LocalProtocolError` after the
        end of the scope.

        In the block of a grant, and with a `fence` (see `Held.fence`), later registrations use the new values only if
        the call has succeeded. The call then raises `NoNode` if the service is not registered now.
        """
        if self._is_withdrawn:
            raise LocalProtocolError(f"{self.path}: updated after the end of its `with` block; register it again")
        changes = {} if metadata is ... else {"metadata": metadata}
        if enabled is not None:
            changes["enabled"] = enabled
        if fence is not None or current_blocks():  # the grant may end before the next registration
            async with self._update_lock:
                if not await self._write(changes, fence):
                    raise NoNode(self.path, "the service is not registered now; update it when `is_registered` is true")
                self._service = replace(self._service, **changes)
            return
        before, self._service = self._service, replace(self._service, **changes)
        try:
            async with self._update_lock:
                await self._write({})
        except RequestTooLarge:
            self._service = before  # otherwise each later registration would fail
            raise

    async def _write(self, changes: dict[str, Any], fence: Check | None = None) -> bool:
        """Write the service with `changes` to our znode. Return False if we have no znode."""
        parent = parent_of(self.path)
        while not self._is_displaced:
            try:
                version = (await self._client.get(parent)).stat.version
                if (await self._client.get(self.path)).stat.ephemeral_owner != self._client.session_id:
                    break  # another client has replaced our znode, and its watch event has not arrived yet
                data = replace(self._service, **changes).to_json()
                await self._client.transaction(Check(parent, version), Set(self.path, data), *fencing(fence))
                return True
            except BadVersion:
                continue  # a registration was replaced in the meantime, maybe ours
            except NoNode:
                break
        return False

    async def _ensure_registered(self, *, evicts: bool) -> Watch:
        """Register, and return the next change of our znode. `evicts`: replace another client's registration."""
        while True:
            try:
                (data, stat), watch = await self._client.get_and_watch(self.path)
            except NoNode:
                self._is_registered = self._is_displaced = False
                await self._create()
                continue
            self._is_registered = stat.ephemeral_owner == self._client.session_id
            self._is_displaced = not self._is_registered
            if self._is_registered:
                if stat.version == 0 and data != self._service.to_json():
                    await self.update()  # an `update` during the create has found no znode, so repeat it
                return watch
            if evicts:
                watch.cancel()
                await self._evict(stat.version)
            else:
                await watch.wait()

    async def _create(self) -> None:
        """Try to create our znode. The caller's next read shows which client has the path."""
        ours = Create(self.path, self._service.to_json(), ephemeral=True)
        with suppress(NodeExists):
            await commit_below(self._client, Parent(parent_of(self.path)), [ours, *self._fencing])

    async def _evict(self, version: int) -> None:
        """Try to replace another client's znode with ours.

        Delete and create are one transaction: otherwise the other client could register again between them. The
        transaction also increments the parent's version, by which `update` in the other client detects the replacement.
        The version of the znode itself does not help, because a new znode starts at version 0 again.
        """
        parent = parent_of(self.path)
        try:
            data, stat = await self._client.get(parent)
            ours = Create(self.path, self._service.to_json(), ephemeral=True)
            await self._client.transaction(
                Delete(self.path, version), ours, Set(parent, data, stat.version), *self._fencing
            )
        except (NoNode, BadVersion):
            return

    async def _keep_registered(self) -> None:
        """Register again if necessary, and wait for the next change of our znode.

        This never replaces another client's znode: two clients with the same id would replace each other forever.
        """
        try:
            watch = await self._ensure_registered(evicts=False)
            await watch.wait()
        except SessionExpired:
            self._is_registered = False
            raise

    async def _withdraw(self) -> None:
        """Delete our znode: now if possible, otherwise in the background as soon as possible."""
        self._is_registered = False
        self._is_withdrawn = True
        await clean_up(self._client, self._delete)

    async def _delete(self) -> None:
        await self._client.sync(self.path)  # this server may lag behind the server that received the create
        stat = await self._client.exists(self.path)
        if stat is not None and stat.ephemeral_owner == self._client.session_id:
            await self._client.delete(self.path)


class ServiceRegistry:
    """Registers and finds instances of services; see the module docstring.

    `client` is an open client. `base` is the path below which the services are stored: Curator's base path.
    """

    def __init__(self, client: BaseClient, base: str) -> None:
        self.base = base
        self._client = client

    @scope_function
    async def register(self, service: Service, *, fence: Check | None = None) -> AsyncIterator[Registration]:
        """`async with registry.register(Service(…)) as registration: …`: register until the scope is left.

        `service` describes the instance. An existing registration of the same id is replaced, because it is assumed to
        be from an earlier run of this process. Raises `ConnectionLost`, `SessionExpired`.

        With a `fence` (see `Held.fence`), the service is registered only while that grant holds. After the grant's end,
        the call raises `LockLost`, and a deleted registration is not created again.
        """
        if service.type != DYNAMIC:
            raise LocalProtocolError(f"{service.name}: only services of type {DYNAMIC} end with their scope")
        registration = Registration(self._client, join(join(self.base, service.name), service.id), service, fence)
        try:
            (await registration._ensure_registered(evicts=True)).cancel()
            keep = partial(on_behalf_of, current_blocks(), registration._keep_registered)
            async with running(self._client, partial(repeat_until_closed, keep)):
                yield registration
        finally:
            await registration._withdraw()

    async def names(self) -> list[str]:
        """Names of all services in the registry, sorted. A name stays for some time after its last instance."""
        try:
            return sorted(await self._client.get_children(self.base))
        except NoNode:
            return []

    async def instances(self, name: str) -> list[Service]:
        """All current instances of the service `name`, sorted by id, including disabled ones.

        This costs one read per instance, so use `watch` instead of polling.
        """
        found = map(service_of, (await self._read(name)).values())
        return [service for service in found if service is not None]

    async def refused(self, name: str) -> dict[str, bytes]:
        """Data of the znodes that are not valid instances of the service `name`, by id."""
        return {each: data for each, data in (await self._read(name)).items() if service_of(data) is None}

    async def _read(self, name: str) -> dict[str, bytes]:
        path = join(self.base, name)
        try:
            ids = await self._client.get_children(path)
        except NoNode:
            return {}
        found = {}
        for each in sorted(ids):
            try:
                found[each] = (await self._client.get(join(path, each))).data
            except NoNode:
                continue
        return found

    @scope_function
    async def watch(self, name: str) -> AsyncIterator[Stream[list[Service]]]:
        """`async with registry.watch(name) as changes: async for instances in changes: …`

        Yields the current instances of the service `name`, as `instances` returns them, and again after each change.
        Raises `ConnectionLost` on entry; after that, the watch continues through connection loss and session expiry.
        """
        changes: Mailbox[None] = Mailbox(1)
        path = join(self.base, name)
        async with (
            TreeCache(
                self._client, path, depth=1, on_change=lambda _: changes.put_over_oldest(None), on_close=changes.close
            ) as cache,
            changes_of(lambda _: self._lists(cache, changes)) as lists,
        ):
            yield lists

    async def _lists(self, cache: TreeCache, changes: Mailbox[None]) -> AsyncGenerator[list[Service], None]:
        known: dict[str, tuple[Znode, Service | None]] = {}
        async for _ in changes:
            if cache.unreadable:
                raise NoAuth(cache.unreadable[0])
            before, known = known, {}
            for each in cache.children(cache.path):
                znode = cache.get(join(cache.path, each))
                assert znode is not None, "each cached child has a cached znode"
                # Parse a znode only if it was read again: thousands of instances may change one by one.
                is_as_before = each in before and before[each][0] is znode
                known[each] = before[each] if is_as_before else (znode, service_of(znode.data))
            yield [service for _, service in known.values() if service is not None]
