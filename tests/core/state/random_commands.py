"""Random sequences in which most commands are valid: they use existing znodes and sessions. Some are invalid.

Commands are tuples as `Model` takes them, chosen by the current state of the model. `encoded` returns the bytes for the
log. Hypothesis strategies for lists of commands were tried, but their commands rarely affect each other: of 10,000
commands, 500 created something, and six multis with more than one operation succeeded.
"""

from collections.abc import Sequence
from random import Random
from typing import Any

from coord.core.state.log import command_bodies as bodies
from coord_protocol.paths import parent_of
from coord_protocol.records import Permission
from coord_protocol.requests import ANY_VERSION
from tests.core.state import make
from tests.core.state.model import QUOTAS, SYSTEM, Model
from tests.core.state.world import (
    CONTAINER,
    EPHEMERAL,
    EPHEMERAL_SEQUENTIAL,
    PERSISTENT,
    SEQUENTIAL,
    SEQUENTIAL_TTL,
    TTL,
)

Command = tuple[Any, ...]

BAD_PATHS = ["/", "/zookeeper/quota", "/a/", "//a", "a", "/a/..", "/a/\0", "/none/a", "/none"]
USUAL_MODES = [PERSISTENT] * 3 + [EPHEMERAL] * 2 + [SEQUENTIAL, EPHEMERAL_SEQUENTIAL, CONTAINER, TTL, SEQUENTIAL_TTL]
UNKNOWN_MODE = 9
OPEN: list[tuple[int, str, str]] = [(Permission.ALL, "world", "anyone")]
LOCKS = ["/lock-1", "/lock-2"]
OWNERS = ["ann", "bob"]
ODD_ACLS: list[list[tuple[int, str, str]]] = [
    [(Permission.READ, "world", "anyone"), (Permission.ALL, "digest", "bob:hash")],
    [(Permission.ALL, "auth", ""), (Permission.CREATE, "world", "anyone")],
    [(Permission.ALL, "ip", "10.0.0.0/8"), (Permission.ALL, "ip", "10.0.0.0/8")],
    [(Permission.ALL, "nonsense", "")],
    [],
]
_BODIES: dict[str, type[bodies.Body]] = {
    "check": bodies.Check,
    "renew_lease": bodies.RenewLease,
    "release_lease": bodies.ReleaseLease,
    "take_over_lease": bodies.TakeOverLease,
    "end_lease": bodies.EndLease,
}
WEIGHTS = {
    "create": 30,
    "delete": 15,
    "set_data": 12,
    "multi": 18,
    "set_acl": 4,
    "create_session": 3,
    "attach_session": 2,
    "keep_alive": 5,
    "close_session": 1,
    "add_auth": 3,
    "acquire_lease": 10,
    "renew_lease": 3,
    "release_lease": 1,
    "take_over_lease": 2,
    "create_key": 6,
    "end_lease": 1,
    "prune": 3,
}
LIMITS = [b"count=3,bytes=4", b"count=-1,bytes=-1=;byteHardLimit=8;countHardLimit=3", b"countHardLimit=2", None, b"?"]


class RandomCommands:
    """Generates the clients' commands, one after another."""

    def __init__(self, random: Random, model: Model) -> None:
        self._random = random
        self._model = model

    def command(self) -> Command:
        leases = self._model.state.leases.values()
        if not any(lease.epoch for lease in leases):
            return ("create_session", 3_000, "10.0.0.1")
        name = self._random.choices(list(WEIGHTS), weights=list(WEIGHTS.values()))[0]
        match name:
            case "create_session":
                return (name, self._pick([1_000, 3_000, 7_000]), self._pick(["10.0.0.1", "11.0.0.1"]))
            case "attach_session":
                return (name, self._session()[0], self._pick([1_000, 3_000]), "10.0.0.2")
            case "keep_alive":
                return (name, [self._session() for _ in range(self._random.randrange(4))])
            case "multi":
                return (name, *self._session(), self._operations())
            case "close_session":
                return (name, *self._session())
            case "add_auth":
                return (name, *self._session(), *self._pick([("digest", "bob:hash"), ("super", "")]))
            case "acquire_lease":
                return (name, *self._session(), self._pick(LOCKS), self._pick(OWNERS), self._pick([1_000, 3_000]))
            case "renew_lease":
                return (name, *self._session(), *self._tenure(), self._pick([1_000, 3_000]))
            case "release_lease" | "take_over_lease":
                return (name, *self._session(), *self._tenure())
            case "create_key":
                lock, owner, _ = self._tenure()
                return (name, *self._session(), self._new(), lock, owner)
            case "end_lease":
                anything = self._pick([4711, *self._model.state.leases])
                return (name, *self._session(), anything)
            case "prune":
                return (name, [self._existing() for _ in range(self._random.randrange(6))])
            case "set_acl":
                return (name, *self._session(), self._existing(), self._acl(), self._version())
            case _:
                return self._operation(name)

    def watch(self) -> tuple[str, int, str]:
        """Return a random watch: (kind, connection, path)."""
        path = self._pick([self._existing(), self._new(), "/"])
        return self._pick(["data", "child", "persistent", "recursive"]), self._random.randrange(1, 4), path

    def _operations(self) -> list[Command]:
        names = self._random.choices(
            ["create", "delete", "set_data", "check"], [4, 2, 2, 1], k=self._random.randrange(6)
        )
        return [self._operation(name) for name in names]

    def _operation(self, name: str) -> Command:
        session = self._session()
        match name:
            case "create":
                mode: int = self._pick(USUAL_MODES) if self._is_usual() else self._pick([TTL, UNKNOWN_MODE])
                ttl_ms = 0
                if mode in (TTL, SEQUENTIAL_TTL, UNKNOWN_MODE) and self._is_usual():
                    ttl_ms = self._pick([1, 2_000, 2**40 - 1])
                path = self._new()
                data = self._data_for(path)
                return (name, *session, path, data, self._acl(), mode, ttl_ms)
            case "set_data":
                path = self._existing()
                data = self._data_for(path)
                return (name, *session, path, data, self._version())
            case _:
                return (name, *session, self._existing(), self._version())

    def _session(self) -> tuple[int, int]:
        sessions = [lease for lease in self._model.state.leases.values() if lease.epoch]
        if not sessions:
            return 4711, 4711
        session = self._pick(sessions)
        if self._is_usual():
            return session.id, session.epoch
        return self._pick([(session.id, session.id), (session.id, session.epoch + 1), (4711, 4711)])

    def _tenure(self) -> tuple[str, str, int]:
        """Return a lock, an owner and a token, which usually name a lease."""
        leases = [lease for lease in self._model.state.leases.values() if not lease.epoch]
        if not leases or not self._is_usual():
            return self._pick(LOCKS), self._pick(OWNERS), 0
        lease = self._pick(leases)
        token = self._model.state.vertices[lease.contender].zxid
        return parent_of(lease.contender), lease.name, self._pick([0, token, token, token + 1])

    def _existing(self) -> str:
        paths = [path for path in self._model.state.vertices if path not in SYSTEM]
        if self._random.randrange(8):  # most quotas must exist for some time to count anything
            paths = [path for path in paths if not path.startswith(QUOTAS)]
        return self._pick(paths) if paths and self._is_usual() else self._pick(BAD_PATHS)

    def _new(self) -> str:
        """Return a path whose parent exists. The path itself may exist too."""
        if not self._is_usual():
            return self._pick(BAD_PATHS)
        parents = [
            path for path in self._model.state.vertices if path.startswith(("/a", "/b", "/c")) and path.count("/") < 4
        ]
        if not self._random.randrange(4):
            return self._of_a_quota()
        parent = self._pick(["", "", *parents])
        return f"{parent}/{self._pick(['a', 'b', 'c', 'd'])}"

    def _data_for(self, path: str) -> bytes | None:
        return self._pick(LIMITS) if path.endswith(("/zookeeper_limits", "/zookeeper_stats")) else self._data()

    def _of_a_quota(self) -> str:
        """Return the path of a missing part of the quota for /a. If it is complete, return a part of a quota inside
        it."""
        outer, inner = f"{QUOTAS}/a", f"{QUOTAS}/a/b"
        for path in (outer, f"{outer}/zookeeper_limits", f"{outer}/zookeeper_stats", inner):
            if path not in self._model.state.vertices:
                return path
        return f"{inner}/{self._pick(['zookeeper_limits', 'zookeeper_stats'])}"

    def _data(self) -> bytes | None:
        return self._pick([None, b"", b"data"])

    def _acl(self) -> list[tuple[int, str, str]]:
        return OPEN if self._random.randrange(8) else self._pick(ODD_ACLS)

    def _version(self) -> int:
        return self._pick([ANY_VERSION, ANY_VERSION, 0]) if self._is_usual() else self._pick([1, 2, -2])

    def _is_usual(self) -> bool:
        return self._random.randrange(20) > 0

    def _pick[T](self, choices: Sequence[T]) -> T:
        return self._random.choice(choices)


def encoded(command: Command) -> bytes:
    name, *arguments = command
    if name == "multi":
        session, epoch, operations = arguments
        return make.multi(session, epoch, [(0, encoded(operation)) for operation in operations])
    if name in _BODIES:
        return make.command(_BODIES[name](*arguments[2:]), *arguments[:2])
    result: bytes = getattr(make, name)(*arguments)
    return result
