"""Finds the backend that serves a path. This is the only module of the frontend that reads the subtrees' policies.

The model is httpx, which mounts a transport for a pattern of URLs. The plain tree is deliberately not a backend: while
nothing is mounted, a request costs one test of `Router.has_mounts`.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Annotated, Final, NamedTuple

from coord.core.frontend.operations import Operation
from coord.core.frontend.request import BODY
from coord.core.frontend.subtrees.backend import Backend
from coord.core.limits import Limit
from coord.core.state.machine import Machine
from coord.core.state.outcomes import STEP
from coord.core.state.subtrees.policies import Policies, SubtreeKind
from coord_protocol.paths import is_valid_path

MAX_CACHED_ROUTES: Final[Annotated[int, Limit(smallest=1)]] = 4096
MAX_CACHED_REQUEST_BYTES: Final[Annotated[int, Limit(smallest=1)]] = 256
"""Length of the longest read whose route is cached under the request's own bytes."""

LONG_READ_BYTES: Final[Annotated[int, Limit(smallest=256)]] = 32 * 1024
"""A read with more bytes than this is routed in steps. A shorter multiRead takes up to 8 ms."""

_OPCODE: Final = BODY - 4
"""Offset of the opcode in a request. The bytes from there on are the same each time that a client repeats a read."""


@dataclass(frozen=True, slots=True)
class Mounts:
    """The backends of a server."""

    by_kind: Mapping[SubtreeKind, Backend]
    """Backend for each kind of subtree that a policy can choose."""

    by_opcode: Mapping[int, Backend] = field(default_factory=dict)
    """Backends that get all requests of a type, whatever their paths are."""

    by_path: Mapping[str, Backend] = field(default_factory=dict)
    """Backends for fixed subtrees, by the path of the subtree's root. They take precedence over policies."""

    def __post_init__(self) -> None:
        for path in self.by_path:
            if path == "/" or not is_valid_path(path):
                raise ValueError(f"cannot mount a backend at {path!r}: give the valid path of a znode below the root")


class Route(NamedTuple):
    """The backend for the paths of a request."""

    backend: Backend

    name: str
    """Name of the backend's subtrees in error messages: their kind, or the path of a fixed subtree."""

    conflict: str = ""
    """Name of a second backend of the same request, if the two backends cannot answer a read together; otherwise ""."""


class Router:
    """Maps paths to backends."""

    def __init__(self, machine: Machine, mounts: Mounts) -> None:
        self._machine = machine
        self.mounts = mounts
        self._by_kind = {kind: Route(backend, kind.value) for kind, backend in mounts.by_kind.items()}
        self._by_prefix = {f"{path}/": Route(backend, path) for path, backend in mounts.by_path.items()}
        self._policies: Policies | None = None
        self._version = 0
        """The policies, and their version, from which the routes were computed. `update` compares them with the tree's
        policies, so that no request uses the route of a policy that has changed."""
        self.has_mounts = False
        """Whether any path may have a backend."""
        self.with_own_data: list[Backend] = []
        """The backends that have data of their own, and are mounted for at least one subtree."""
        self._cache: dict[bytes, Route | None] = {}
        """Routes of recent reads. Without this cache, a pipelined read under a policy takes three times as long."""
        self._recompute()

    def update(self) -> None:
        """Recompute the routes if the policies have changed. The frontend calls this after each entry batch, and
        before a read that it answers within a batch."""
        policies = self._machine.indexes.policies
        if policies is not self._policies or (policies is not None and policies.version != self._version):
            self._recompute()

    def _recompute(self) -> None:
        policies = self._policies = self._machine.indexes.policies
        self._version = 0 if policies is None else policies.version
        kinds = [] if policies is None else policies.kinds_in_use()
        backends = [*self.mounts.by_path.values(), *(self.mounts.by_kind[kind] for kind in kinds)]
        self.has_mounts = bool(backends)
        self.with_own_data = [backend for backend in backends if backend.has_own_data]
        self._cache = {}

    def needs_read_only_mode(self) -> bool:
        """Return whether a policy promises service without a quorum, so that read-only mode is used whatever the
        settings are."""
        policies = self._machine.indexes.policies
        return policies is not None and policies.is_any_served_without_quorum()

    def route(self, path: str) -> Route | None:
        """Return the route of a znode, or None for the plain tree. The path may be invalid, and of any length."""
        for prefix, route in self._by_prefix.items():
            if f"{path}/".startswith(prefix):
                return route
        policies = self._machine.indexes.policies
        kind = None if policies is None else policies.kind_of(path)
        return None if kind is None else self._by_kind[kind]

    def route_read(self, operation: Operation, frame: bytes) -> Route | None:
        """Return the route of a read, or None if it reads only the plain tree. See also `steps_to_route`."""
        if len(frame) > LONG_READ_BYTES:
            return self._cache[_hash_frame(frame)]
        if len(frame) > MAX_CACHED_REQUEST_BYTES:
            return self._route_all(operation.paths(frame))
        key = frame[_OPCODE:]
        try:
            return self._cache[key]
        except KeyError:
            if len(self._cache) >= MAX_CACHED_ROUTES:
                self._cache.clear()
            route = self._cache[key] = self._route_all(operation.paths(frame))
            return route

    def steps_to_route(self, operation: Operation, frame: bytes) -> Iterator[None] | None:
        """Return the steps that find the route of a read above `LONG_READ_BYTES`, or None if its route is known.

        `route_read` accepts such a read only directly after this method has returned None for it.
        """
        key = _hash_frame(frame)
        return None if key in self._cache else self._route_in_steps(operation.paths(frame), key)

    def _route_in_steps(self, paths: Iterable[str], key: bytes) -> Iterator[None]:
        cache = self._cache  # a change of the policies replaces the cache, and so discards the result
        routes: dict[Route | None, None] = {}
        for number, path in enumerate(paths, 1):
            routes[self.route(path)] = None
            if number % STEP == 0:
                yield
        if len(cache) >= MAX_CACHED_ROUTES:
            cache.clear()
        cache[key] = self._combine(routes)

    def _route_all(self, paths: Iterable[str]) -> Route | None:
        return self._combine(dict.fromkeys(map(self.route, dict.fromkeys(paths))))

    def _combine(self, distinct: Iterable[Route | None]) -> Route | None:
        """Return one route for the routes of several paths. Each backend can answer for plain znodes too."""
        routes = [route for route in distinct if route is not None]
        if len(routes) <= 1:
            return routes[0] if routes else None
        # After a quorum round, the tree is recent enough for every backend that has no data of its own.
        strictest = self._by_kind[SubtreeKind.LINEARIZABLE]
        for route in routes:
            if route.backend.has_own_data:
                other = next(other for other in routes if other is not route)
                return Route(strictest.backend, route.name, conflict=other.name)
        return strictest


def _hash_frame(frame: bytes) -> bytes:
    """Return the key of a long read in the cache of routes. No opcode begins with its first byte."""
    return b"#" + sha256(frame).digest()
