"""A second, simple implementation of the rules: no bytes, no caches, no undo; a multi works on a copy.

It was written from ZooKeeper's rules, not from the code under test. It shares only the numbers of error codes and
events with that code.
"""

import copy
import ipaddress
import re
from dataclasses import dataclass, field, replace
from typing import Any, Final

from coord_protocol.errors import Code
from coord_protocol.records import EventType

READ, WRITE, CREATE, DELETE, ADMIN = 1, 2, 4, 8, 16
ALL = READ | WRITE | CREATE | DELETE | ADMIN
PERSISTENT, EPHEMERAL, SEQUENTIAL, EPHEMERAL_SEQUENTIAL, CONTAINER, TTL, SEQUENTIAL_TTL = range(7)
ANY_VERSION: Final = -1
SYSTEM: Final = ["/", "/zookeeper", "/zookeeper/config", "/zookeeper/ext", "/zookeeper/quota"]
OPEN: Final = [(ALL, "world", "anyone")]
QUOTAS: Final = "/zookeeper/quota"
QUOTA_NAMES: Final = ("zookeeper_limits", "zookeeper_stats")
AUTOMATIC: Final = -2
"""TTL of a parent that a create of a quota or of a contender has added."""

Result = Any
"""An error code, or a tuple that starts with the kind of the result."""


@dataclass
class Vertex:
    data: bytes | None
    acl: list[tuple[int, str, str]]
    zxid: int
    wall: int
    owner: int = 0
    mzxid: int = 0
    pzxid: int = 0
    mtime: int = 0
    version: int = 0
    aversion: int = 0
    creates: int = 0
    ttl: int | None = None
    renewed: int = 0
    """TTL in milliseconds; 0 for a container; None for a znode that the cluster never deletes by itself."""

    def __post_init__(self) -> None:
        self.mzxid = self.pzxid = self.zxid
        self.mtime = self.wall


@dataclass
class Lease:
    id: int
    ttl: int
    deadline: int
    epoch: int
    name: str
    identities: list[tuple[str, str]]
    znodes: list[str] = field(default_factory=list)
    contender: str = ""

    @property
    def span(self) -> int:
        return self.ttl + min(self.ttl // 10, 500)


@dataclass
class State:
    vertices: dict[str, Vertex]
    leases: dict[int, Lease]
    watches: list[tuple[str, int, str]]
    """Kind, connection, path."""
    events: list[tuple[int, EventType, str, int]]
    """Connection, type, path, zxid."""
    orphans: list[int] = field(default_factory=list)
    """Ids of the leases whose contenders the current command has deleted."""


class Model:
    def __init__(self) -> None:
        vertices = {path: Vertex(b"", OPEN, 0, 0) for path in SYSTEM}
        for path in ("/zookeeper/config", "/zookeeper/ext"):
            vertices[path].acl = [(READ, "world", "anyone")]
        vertices["/zookeeper/config"].aversion = -1
        self.state = State(vertices, {}, [], [])
        self.clock = 0
        self.zxid = 0
        self.wall = 0

    # Values for tests

    def children(self, path: str) -> list[str]:
        prefix = path if path == "/" else f"{path}/"
        below = [other[len(prefix) :] for other in self.state.vertices if other.startswith(prefix)]
        return sorted(name for name in below if name and "/" not in name)

    def stat(self, path: str) -> tuple[int, ...]:
        v = self.state.vertices[path]
        children = len(self.children(path))
        cversion = 2 * v.creates - children
        return (
            v.zxid, v.mzxid, v.wall, v.mtime, v.version, cversion, v.aversion, v.owner, len(v.data or b""),
            children, v.pzxid
        )  # fmt: skip

    # Time and commands

    def begin_batch(self, first: int, clock: int, wall: int) -> None:
        self.zxid, self.wall = first, wall
        self.clock = max(self.clock, clock)
        over = [lease for lease in self.state.leases.values() if lease.deadline < self.clock]
        for lease in sorted(over, key=lambda lease: (not lease.epoch, lease.deadline, lease.id)):
            self._end(lease)
        self._write_stats()

    def do(self, zxid: int, command: tuple[Any, ...]) -> Result:
        self.zxid = zxid
        name, *arguments = command
        if name in ("create_session", "attach_session", "keep_alive", "prune"):
            result = getattr(self, f"_{name}")(*arguments)
            self._write_stats()
            return result
        session_id, epoch, *arguments = arguments
        session = self.state.leases.get(session_id)
        if session is None or session.epoch == 0:
            return Code.SESSION_EXPIRED
        if session.epoch != epoch:
            return Code.SESSION_MOVED
        session.deadline = self.clock + session.span
        result = getattr(self, f"_{name}")(session, *arguments)
        while self.state.orphans:
            self._end(self.state.leases[self.state.orphans.pop(0)])
        self._write_stats()
        return result

    def _create_session(self, ttl: int, address: str) -> Result:
        lease = Lease(self.zxid, ttl, 0, self.zxid, "", [("ip", address)])
        lease.deadline = self.clock + lease.span
        self.state.leases[self.zxid] = lease
        return ("lease", lease.id, ttl, lease.epoch)

    def _attach_session(self, session_id: int, ttl: int, address: str) -> Result:
        session = self.state.leases.get(session_id)
        if session is None or session.epoch == 0:
            return Code.SESSION_EXPIRED
        session.ttl, session.epoch, session.identities = ttl, self.zxid, [("ip", address)]
        session.deadline = self.clock + session.span
        return ("lease", session_id, ttl, self.zxid)

    def _keep_alive(self, touches: list[tuple[int, int]]) -> Result:
        for session_id, epoch in touches:
            session = self.state.leases.get(session_id)
            if session is not None and session.epoch == epoch:
                session.deadline = self.clock + session.span
        return ("done",)

    def _close_session(self, session: Lease) -> Result:
        self._end(session)
        return ("done",)

    def _add_auth(self, session: Lease, scheme: str, name: str) -> Result:
        if (scheme, name) not in session.identities:
            session.identities.append((scheme, name))
        return ("done",)

    def _acquire_lease(self, session: Lease, lock: str, owner: str, ttl: int) -> Result:
        """The random commands use exclusive top-level locks, and one name for all contenders."""
        lease = self._find_lease(session, lock, owner, 0)
        if lease is Code.NO_LEASE:
            before = copy.deepcopy(self.state)
            result = self._contend(session, lock, owner, ttl)
            if isinstance(result, Code):
                self.state = before
            return result
        if isinstance(lease, Code):
            return lease
        if waiter := self._find_contender(session, lock):
            self._remove(waiter)
        return self._renew_lease(session, lock, owner, 0, ttl)

    def _contend(self, session: Lease, lock: str, owner: str, ttl: int) -> Result:
        vertices = self.state.vertices
        if lock not in vertices:
            if not may(vertices["/"].acl, CREATE, session.identities):
                return Code.NO_AUTH
            self._add(lock, Vertex(b"", OPEN, self.zxid, self.wall, ttl=AUTOMATIC))
        if not self._find_contender(session, lock):
            self._create_one(session, f"{lock}/x__lock__", owner.encode(), OPEN, 3, 0)

        path = self._find_contender(session, lock)
        if not self._may_all(session, path, READ, WRITE):
            return Code.NO_AUTH
        if path == f"{lock}/{self.children(lock)[0]}":
            lease = Lease(self.zxid, ttl, 0, 0, owner, [], contender=path)
            lease.deadline = self.clock + lease.span
            self.state.leases[lease.id] = lease
            self._move(path, session, lease)
        return self._describe(session, path)

    def _renew_lease(self, session: Lease, lock: str, owner: str, token: int, ttl: int) -> Result:
        lease = self._find_lease(session, lock, owner, token)
        if isinstance(lease, Code):
            return lease
        deadline = self.clock + replace(lease, ttl=ttl).span
        if deadline > lease.deadline:
            lease.ttl = ttl
            lease.deadline = deadline
        return self._describe(session, lease.contender)

    def _release_lease(self, session: Lease, lock: str, owner: str, token: int) -> Result:
        lease = self._find_lease(session, lock, owner, token)
        if isinstance(lease, Code):
            return lease
        self._end(lease)
        return ("done",)

    def _take_over_lease(self, session: Lease, lock: str, owner: str, token: int) -> Result:
        lease = self._find_lease(session, lock, owner, token)
        if isinstance(lease, Code):
            return lease
        if lease.znodes != [lease.contender]:
            return Code.NOT_EMPTY
        self._move(lease.contender, lease, session)
        self._end(lease)
        return self._describe(session, lease.contender)

    def _create_key(self, session: Lease, path: str, lock: str, owner: str) -> Result:
        lease = self._find_lease(session, lock, owner, 0)
        if isinstance(lease, Code):
            return lease
        return self._create(session, path, b"", OPEN, 1, 0, lease)

    def _find_lease(self, session: Lease, lock: str, owner: str, token: int) -> Lease | Code:
        if lock in self.state.vertices and not self._may_all(session, lock, READ, CREATE, DELETE):
            return Code.NO_AUTH
        for lease in self.state.leases.values():
            is_named = lease.name == owner and lease.contender.startswith(f"{lock}/")
            if is_named and token in (0, self.state.vertices[lease.contender].zxid):
                return lease if self._may_all(session, lease.contender, READ, WRITE) else Code.NO_AUTH
        return Code.NO_LEASE

    def _find_contender(self, session: Lease, lock: str) -> str:
        return min((path for path in session.znodes if path.startswith(f"{lock}/")), default="")

    def _may_all(self, session: Lease, path: str, *permissions: int) -> bool:
        return all(may(self.state.vertices[path].acl, permission, session.identities) for permission in permissions)

    def _move(self, path: str, source: Lease, target: Lease) -> None:
        source.znodes.remove(path)
        target.znodes.append(path)
        vertex = self.state.vertices[path]
        vertex.owner = target.id
        vertex.mzxid = self.zxid
        vertex.mtime = self.wall
        vertex.version += 1
        self._emit(EventType.DATA_CHANGED, path, ("data", "persistent"))

    def _describe(self, session: Lease, path: str) -> Result:
        vertex = self.state.vertices[path]
        session_id = session.id if path in session.znodes else 0
        return ("contender", path.rpartition("/")[2], vertex.zxid, vertex.version, session_id)

    def _end_lease(self, session: Lease, lease_id: int) -> Result:
        if ("super", "") not in session.identities:
            return Code.NOT_OPERATOR
        lease = self.state.leases.get(lease_id)
        if lease is None:
            return Code.NO_LEASE
        self._end(lease)
        return ("done",)

    def _end(self, lease: Lease) -> None:
        del self.state.leases[lease.id]
        for path in list(lease.znodes):
            self._remove(path)

    # Znodes

    def _create(
        self,
        session: Lease,
        path: str,
        data: bytes | None,
        acl: list[tuple[int, str, str]],
        mode: int,
        ttl_ms: int,
        lease: Lease | None = None,
    ) -> Result:
        missing = self._missing_parents(session, path)
        if not missing:
            return self._create_one(session, path, data, acl, mode, ttl_ms, lease)
        before = copy.deepcopy(self.state)
        for parent in missing:
            above = self.state.vertices[parent.rpartition("/")[0]]
            self._add(parent, Vertex(b"", above.acl, self.zxid, self.wall, ttl=AUTOMATIC))
        result = self._create_one(session, path, data, acl, mode, ttl_ms, lease)
        if isinstance(result, Code):
            self.state = before
        return result

    def _create_one(
        self,
        session: Lease,
        path: str,
        data: bytes | None,
        acl: list[tuple[int, str, str]],
        mode: int,
        ttl_ms: int,
        lease: Lease | None = None,
    ) -> Result:
        vertices = self.state.vertices
        if mode not in range(7):
            return Code.BAD_ARGUMENTS
        ttl = {CONTAINER: 0, TTL: ttl_ms, SEQUENTIAL_TTL: ttl_ms}.get(mode)
        if mode in (TTL, SEQUENTIAL_TTL) and not 1 <= ttl_ms < 2**40:
            return Code.BAD_ARGUMENTS
        owner = (lease or session) if mode in (EPHEMERAL, EPHEMERAL_SEQUENTIAL) else None
        if "/" not in path or "\0" in path:
            return Code.BAD_ARGUMENTS
        stored = fix_up(acl, session.identities)
        if stored is None:
            return Code.INVALID_ACL
        parent_path = path.rpartition("/")[0] or "/"
        parent = vertices.get(parent_path)
        if parent is None:
            return Code.NO_NODE
        if not may(parent.acl, CREATE, session.identities):
            return Code.NO_AUTH
        if mode in (SEQUENTIAL, EPHEMERAL_SEQUENTIAL, SEQUENTIAL_TTL):
            path += f"{parent.creates:010}"
        if not is_path(path):
            return Code.BAD_ARGUMENTS
        if path in vertices:
            return Code.NODE_EXISTS
        if parent.owner:
            return Code.NO_CHILDREN_FOR_EPHEMERALS
        if path.startswith("/zookeeper/"):
            if refusal := self._system_refusal(session, path, data):
                return refusal
            if owner or ttl is not None:
                return Code.BAD_ARGUMENTS
            if stored == OPEN or not self._administers(session, "/"):
                stored = parent.acl
        if self._is_too_much(path, 1, len(data or b"")):
            return Code.QUOTA_EXCEEDED
        self._add(
            path, Vertex(data, stored, self.zxid, self.wall, owner.id if owner else 0, ttl=ttl, renewed=self.clock)
        )
        if owner:
            owner.znodes.append(path)
        return ("created", path, self.stat(path))

    def _add(self, path: str, vertex: Vertex) -> None:
        parent_path = path.rpartition("/")[0] or "/"
        self.state.vertices[path] = vertex
        self.state.vertices[parent_path].creates += 1
        self.state.vertices[parent_path].pzxid = self.zxid
        self._emit(EventType.CREATED, path, ("data", "persistent"))
        self._tell_children(parent_path)

    def _delete(self, session: Lease, path: str, version: int) -> Result:
        vertices = self.state.vertices
        if "/" not in path or "\0" in path or path in SYSTEM:
            return Code.BAD_ARGUMENTS
        parent = vertices.get(path.rpartition("/")[0] or "/")
        if parent is None:
            return Code.NO_NODE
        if not may(parent.acl, DELETE, session.identities):
            return Code.NO_AUTH
        if path not in vertices:
            return Code.NO_NODE
        if version not in (ANY_VERSION, vertices[path].version):
            return Code.BAD_VERSION
        if self.children(path):
            return Code.NOT_EMPTY
        if refusal := self._system_refusal(session, path, None):
            return refusal
        self._remove(path)
        return ("done",)

    def _remove(self, path: str) -> None:
        vertex = self.state.vertices.pop(path)
        owner = self.state.leases.get(vertex.owner)
        if owner:
            owner.znodes.remove(path)
            if path == owner.contender:
                self.state.orphans.append(owner.id)
        parent_path = path.rpartition("/")[0] or "/"
        self.state.vertices[parent_path].pzxid = self.zxid
        notified = self._emit(EventType.DELETED, path, ("data", "persistent"))
        self._emit(EventType.DELETED, path, ("child",), but=notified)
        self._tell_children(parent_path)

    def _set_data(self, session: Lease, path: str, data: bytes | None, version: int) -> Result:
        if not is_path(path):
            return Code.BAD_ARGUMENTS
        vertex = self.state.vertices.get(path)
        if vertex is None:
            return Code.NO_NODE
        if not may(vertex.acl, WRITE, session.identities):
            return Code.NO_AUTH
        if refusal := self._system_refusal(session, path, data):
            return refusal
        growth = len(data or b"") - len(vertex.data or b"")
        if self._is_too_much(path, 0, growth):
            return Code.QUOTA_EXCEEDED
        if version not in (ANY_VERSION, vertex.version):
            return Code.BAD_VERSION
        vertex.data, vertex.mzxid, vertex.mtime, vertex.renewed = data, self.zxid, self.wall, self.clock
        vertex.version += 1
        self._emit(EventType.DATA_CHANGED, path, ("data", "persistent"))
        return ("znode", self.stat(path))

    # Quotas

    def _subtree_of(self, path: str) -> str | None:
        """Return the subtree that a system znode belongs to, or None. The random commands set no policies."""
        if path in ("/zookeeper", QUOTAS):
            return "/"
        if not path.startswith(f"{QUOTAS}/"):
            return None
        names = path.split("/")[3:]
        if names[-1] in QUOTA_NAMES:
            names.pop()
        is_valid = names and names[0] != "zookeeper" and not set(names) & set(QUOTA_NAMES)
        return "/" + "/".join(names) if is_valid else None

    def _administers(self, session: Lease, subtree: str) -> bool:
        while subtree not in self.state.vertices:
            subtree = subtree.rpartition("/")[0] or "/"
        return may(self.state.vertices[subtree].acl, ADMIN, session.identities)

    def _system_refusal(self, session: Lease, path: str, data: bytes | None) -> Code | None:
        if not f"{path}/".startswith("/zookeeper/"):
            return None
        subtree = self._subtree_of(path)
        if not self._administers(session, subtree or "/"):
            return Code.NO_AUTH
        is_quota = path.endswith(QUOTA_NAMES) and re.fullmatch(rb"(\w+=-?\d+=?[,;]?)+", data or b"")
        return Code.BAD_ARGUMENTS if subtree is None or (data and not is_quota) else None

    def _missing_parents(self, session: Lease, path: str) -> list[str]:
        subtree = self._subtree_of(path)
        if subtree is None or not is_path(path) or not self._administers(session, subtree):
            return []
        parents = [path[:end] for end in range(1, len(path)) if path[end] == "/"]
        return [parent for parent in parents if parent not in self.state.vertices]

    def _quotas(self) -> dict[str, dict[str, int]]:
        """Return the limits by subtree."""
        return {
            path.removeprefix(QUOTAS).removesuffix("/zookeeper_limits"): {
                key: int(number) for key, number in re.findall(r"(\w+)=(-?\d+)", (vertex.data or b"").decode())
            }
            for path, vertex in self.state.vertices.items()
            if path.startswith(QUOTAS) and path.endswith("/zookeeper_limits")
        }

    def _usage(self, subtree: str) -> tuple[int, int]:
        inside = [vertex for path, vertex in self.state.vertices.items() if f"{path}/".startswith(f"{subtree}/")]
        return len(inside), sum(len(vertex.data or b"") for vertex in inside)

    def _is_too_much(self, path: str, more: int, growth: int) -> bool:
        for subtree, limits in self._quotas().items():
            if f"{path}/".startswith(f"{subtree}/"):
                count, size = self._usage(subtree)
                if more > 0 and 0 <= limits.get("countHardLimit", -1) < count + more:
                    return True
                if growth > 0 and 0 <= limits.get("byteHardLimit", -1) < size + growth:
                    return True
        return False

    def _write_stats(self) -> None:
        for subtree in self._quotas():
            if stats := self.state.vertices.get(f"{QUOTAS}{subtree}/zookeeper_stats"):
                stats.data = b"count=%d,bytes=%d" % self._usage(subtree)

    def _prune(self, paths: list[str]) -> Result:
        for path in paths:
            vertex = self.state.vertices.get(path)
            if vertex is None or vertex.ttl is None or self.children(path):
                continue
            if vertex.ttl == AUTOMATIC and (vertex.aversion or vertex.data):
                continue
            if vertex.creates if vertex.ttl <= 0 else self.clock > vertex.renewed + vertex.ttl:
                self._remove(path)
        return ("done",)

    def _set_acl(self, session: Lease, path: str, acl: list[tuple[int, str, str]], version: int) -> Result:
        if not is_path(path):
            return Code.BAD_ARGUMENTS
        stored = fix_up(acl, session.identities)
        if stored is None:
            return Code.INVALID_ACL
        vertex = self.state.vertices.get(path)
        if vertex is None:
            return Code.NO_NODE
        if not may(vertex.acl, ADMIN, session.identities):
            return Code.NO_AUTH
        if path.startswith("/zookeeper") and not may(self.state.vertices["/"].acl, ADMIN, session.identities):
            return Code.NO_AUTH
        if version not in (ANY_VERSION, vertex.aversion):
            return Code.BAD_VERSION
        vertex.acl = stored
        vertex.aversion += 1
        return ("znode", self.stat(path))

    def _check(self, session: Lease, path: str, version: int) -> Result:
        if not is_path(path):
            return Code.BAD_ARGUMENTS
        vertex = self.state.vertices.get(path)
        if vertex is None:
            return Code.NO_NODE
        if not may(vertex.acl, READ, session.identities):
            return Code.NO_AUTH
        return ("done",) if version in (ANY_VERSION, vertex.version) else Code.BAD_VERSION

    def _multi(self, session: Lease, operations: list[tuple[Any, ...]]) -> Result:
        before = copy.deepcopy(self.state)
        results = []
        for position, (name, _, _, *arguments) in enumerate(operations):
            result = getattr(self, f"_{name}")(self.state.leases[session.id], *arguments)
            if isinstance(result, Code):
                self.state = before
                return ("failed", position, result, len(operations))
            results.append(result)
        return ("multi", results)

    # Watches

    def _emit(self, event: EventType, path: str, kinds: tuple[str, ...], but: list[int] | None = None) -> list[int]:
        """Send an event to the connections that watch `path` with one of `kinds` or recursively. Remove their one-shot
        watches."""
        notified: list[int] = []
        for watch in list(self.state.watches):
            kind, connection, watched = watch
            if kind == "recursive":
                is_above = watched in ("/", path) or path.startswith(f"{watched}/")
                is_meant = "data" in kinds and is_above
            else:
                is_meant = kind in kinds and watched == path
            if not is_meant:
                continue
            if kind in ("data", "child"):
                self.state.watches.remove(watch)
            if connection not in notified and connection not in (but or ()):
                notified.append(connection)
                self.state.events.append((connection, event, path, self.zxid))
        return notified

    def _tell_children(self, path: str) -> None:
        self._emit(EventType.CHILDREN_CHANGED, path, ("child", "persistent"))


def is_path(path: str) -> bool:
    if path == "/":
        return True
    return path.startswith("/") and all(
        name not in ("", ".", "..") and all(is_character(character) for character in name)
        for name in path[1:].split("/")
    )


def is_character(character: str) -> bool:
    code = ord(character)
    ranges = [(0, 0x1F), (0x7F, 0x9F), (0xD800, 0xF8FF), (0xFFF0, 0x10FFFF)]
    return not any(low <= code <= high for low, high in ranges)


def may(acl: list[tuple[int, str, str]], perms: int, identities: list[tuple[str, str]]) -> bool:
    if ("super", "") in identities:
        return True
    for granted, scheme, name in acl:
        if not granted & perms:
            continue
        if (scheme, name) == ("world", "anyone") or (scheme, name) in identities:
            return True
        if scheme == "ip":
            network = ipaddress.ip_network(name, strict=False)
            if any(s == "ip" and ipaddress.ip_address(address) in network for s, address in identities):
                return True
    return False


def fix_up(acl: list[tuple[int, str, str]], identities: list[tuple[str, str]]) -> list[tuple[int, str, str]] | None:
    fixed: list[tuple[int, str, str]] = []
    for i, (perms, scheme, name) in enumerate(acl):
        if (perms, scheme, name) in acl[:i]:
            continue
        if scheme == "auth":
            mine = [(perms, s, n) for s, n in identities if s == "digest"]
            if not mine:
                return None
            fixed += mine
        elif (scheme, name) == ("world", "anyone") or scheme == "ip" or (scheme == "digest" and ":" in name):
            fixed.append((perms, scheme, name))
        else:
            return None
    return fixed or None
