"""A server without I/O, with the znodes and sessions of the client whose costs are measured.

The client shares the parent `/app` with other clients, so what they store is above, beside and below its own znodes.
"""

from collections.abc import Iterable, Sequence
from itertools import count
from typing import Final

from coord.core.replica.leadership.tasks import MAX_CHECKED_ZNODES
from coord.core.replica.reporting.status import MAX_SUBTREES
from coord.core.state.log import commands
from coord.core.state.outcomes import MultiFailed, Outcome
from coord.core.state.sessions.leases import Lease
from coord.core.state.znodes.quotas import LIMITS, QUOTA_PATH, STATS
from coord_protocol.extensions import EXTENSIONS_VERSION
from coord_protocol.frames import REQUEST_HEADER, frame
from coord_protocol.jute import Record
from coord_protocol.leases import MAX_LEASE_TTL_MS
from coord_protocol.paths import MAX_DEPTH
from coord_protocol.policies import MAX_SUBTREE_DEPTH, POLICY_PATH
from coord_protocol.records import OPEN_ACL_UNSAFE
from coord_protocol.requests import AuthPacket, OpCode
from tests.core.state import make
from tests.core.world import Client, World

REPEATS: Final = 20
"""Number of times that a probe repeats its work in one turn, so that the fixed cost of the turn hides nothing."""

PARENT: Final = "/app"
OWN: Final = "/app/own"
"""The client's znode. It has one child."""
NEW: Final = "/app/new"
"""A path that probes create and delete."""
EMPTY: Final = "/app/empty"
"""An empty znode, whose policy the client switches."""
NESTED: Final = "/d" * MAX_SUBTREE_DEPTH
"""A znode with the greatest depth at which a subtree can have a policy or a quota."""
DEEP: Final = "/d" * (MAX_DEPTH - 1)
"""A znode below `NESTED`, whose children have the maximum depth."""
COUNTERS: Final = "/counters"
SET: Final = "/set"
CHAIN: Final = "/chain"
QUEUE: Final = "/app/items"
"""A directory of items. Probes use the lowest priority number, so they claim their own items."""
LOCKS: Final = {"/app/lock": "__lock__", "/app/files": "__rlock__", "/app/permits": "-permits=999999999__lock__"}
"""Locks, each with the marker of its contenders. The client also competes for the lock `PARENT`."""
OTHERS: Final = "/others"

HARD_LIMITS: Final = b"count=-1,bytes=-1=;byteHardLimit=1000000000000;countHardLimit=1000000000"
_POLICIES: Final = {COUNTERS: b"kind=crdt type=counter", SET: b"kind=crdt type=set", CHAIN: b"kind=chain"}
_NOTIFICATION_XID: Final = -1

Request = tuple[OpCode, Record | bytes]


class Session:
    """A session without a connection. Its methods return commands."""

    def __init__(self, session: int) -> None:
        self.ids = session, session

    def create(self, path: str, data: bytes = b"", mode: int = 0, ttl_ms: int = 0) -> bytes:
        return make.create(*self.ids, path, data, OPEN_ACL_UNSAFE, mode, ttl_ms)

    def delete(self, path: str) -> bytes:
        return make.delete(*self.ids, path, -1)

    def set_data(self, path: str, data: bytes) -> bytes:
        return make.set_data(*self.ids, path, data, -1)

    def claim(self, directory: str, retry_delay_ms: int = 0) -> bytes:
        return make.claim(*self.ids, directory, "holder", retry_delay_ms)

    def multi(self, *operations: bytes) -> bytes:
        return make.multi(*self.ids, [(OpCode.CHECK, operation) for operation in operations])

    def create_quota(self, subtree: str) -> list[bytes]:
        """Return the commands that create a quota. The znode for the subtree's parent must exist."""
        path = QUOTA_PATH + subtree
        return [self.create(path), self.create(path + LIMITS, HARD_LIMITS), self.create(path + STATS)]

    def delete_quota(self, subtree: str) -> list[bytes]:
        return [self.delete(QUOTA_PATH + subtree + name) for name in (STATS, LIMITS, "")]


class ProbedServer:
    def __init__(self) -> None:
        self.world = World(sasl_users={"user": "password"})
        self.replica = self.world.leader
        self.machine = self.replica.machine
        self.opcodes: set[OpCode] = set()
        """Opcodes of all requests that were sent with `ask`."""
        self.numbers = count(1)
        """Source of numbers that must not repeat."""
        self.own, self.other = self.new_session(), self.new_session()
        self._create_own_znodes()
        self.world.pass_time(3.0, step=0.1)  # until the chain serves
        self.client, self.operator = self.connect(), self.connect(is_operator=True)
        self.ask([(OpCode.AUTH, AuthPacket(0, "digest", b"own:password"))], times=1)
        self.snapshot = self.ask([(OpCode.SNAPSHOT, b"")], self.operator, times=1)[0]
        """The reply to a request for a snapshot."""
        self.opcodes.clear()

    def _create_own_znodes(self) -> None:
        own = self.own
        paths = [PARENT, OWN, f"{OWN}/child", EMPTY, QUEUE, OTHERS, *LOCKS, *_POLICIES, *ancestors(DEEP)]
        paths += [POLICY_PATH, POLICY_PATH + PARENT, POLICY_PATH + OTHERS, QUOTA_PATH + PARENT, QUOTA_PATH + OTHERS]
        policies = {**_POLICIES, EMPTY: b"reads=session"}
        self.apply([*map(own.create, paths), *(own.create(POLICY_PATH + one, text) for one, text in policies.items())])
        # As many as one step of the leader's search and one status contain, so that no state makes these longer.
        self.apply(own.create(f"/container-{number}", mode=commands.CONTAINER) for number in range(MAX_CHECKED_ZNODES))
        self.apply(own.create(f"{POLICY_PATH}/listed-{number}", b"reads=any") for number in range(MAX_SUBTREES))

    def new_session(self) -> Session:
        (session,) = self.apply([make.create_session(MAX_LEASE_TTL_MS, "10.1.2.3")])
        assert isinstance(session, Lease)
        return Session(session.id)

    def connect(self, *, is_operator: bool = False) -> Client:
        client = self.world.client(is_operator=is_operator)
        assert client.connect(version=EXTENSIONS_VERSION).session_id
        return client

    def attempt(self, encoded: Iterable[bytes]) -> list[Outcome]:
        """Put commands into the log as the server's own, and return their outcomes."""
        outcomes: list[Outcome] = []
        for command in encoded:
            self.replica.context.command_queue.add(command, lambda zxid, outcome: outcomes.append(outcome))
        self.world.settle()
        return outcomes

    def apply(self, encoded: Iterable[bytes]) -> list[Outcome]:
        """Like `attempt`, for commands that must succeed: a command that is refused early would measure nothing."""
        outcomes = self.attempt(encoded)
        refusals = [(place, one) for place, one in enumerate(outcomes) if isinstance(one, int | MultiFailed)]
        assert not refusals, f"commands were refused: {refusals[:3]}"
        return outcomes

    def ask(
        self, requests: Sequence[Request], client: Client | None = None, *, times: int = REPEATS, code: int = 0
    ) -> list[bytes]:
        """Send the requests `times` times at once, and return the bodies of the replies. Each must have `code`."""
        client = client or self.client
        self.opcodes.update(opcode for opcode, _ in requests)
        bodies = [(opcode, body if isinstance(body, bytes) else body.encode()) for opcode, body in requests]
        client.send(b"".join(frame(REQUEST_HEADER.pack(1, opcode) + body) for opcode, body in bodies) * times)
        self.world.settle()
        replies = [reply for reply in (client.take() for _ in client.frames[:]) if reply[0] != _NOTIFICATION_XID]
        codes = [reply[2] for reply in replies]
        assert codes == [code] * len(requests) * times, f"{requests[0][0].name}: {codes[:5]}, {replies[:1]}"
        return [reply[3] for reply in replies]


def ancestors(path: str) -> list[str]:
    """Return the paths from the top-level ancestor of `path` down to `path`.

    >>> ancestors("/a/b")
    ['/a', '/a/b']
    """
    names = path.split("/")
    return ["/".join(names[:depth]) for depth in range(2, len(names) + 1)]
