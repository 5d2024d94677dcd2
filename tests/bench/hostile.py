"""Load a cluster with expensive client requests, and measure its turns and the effect on other clients.

    python -m tests.bench.hostile                 all attacks, on three servers of this machine
    python -m tests.bench.hostile --share 0.1     smaller ones

The cluster has audit logs, quotas, and subtrees of all kinds. Each attack sends requests to the leader that are cheap
to send and expensive to serve. Meanwhile a client of the leader and a client of a follower hold a lock each, with a
session of 4 s, and read and write. Exits with 1 if a new leader was elected, or if a lock was lost.
"""

import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final

import click

from coord.admin import Admin
from coord.admin.four_letter_words import ask, monitor
from coord_client import CoordError
from coord_client.sync import connect
from coord_protocol.address import Address
from coord_protocol.extensions import EXTENSIONS_VERSION
from coord_protocol.extensions.status import LeaseListRequest
from coord_protocol.frames import MAX_FRAME_BYTES, REPLY_HEADER, REQUEST_HEADER, frame
from coord_protocol.jute import Record
from coord_protocol.multi import encode_multi_request
from coord_protocol.policies import DataType
from coord_protocol.records import ACL, OPEN_ACL_UNSAFE
from coord_protocol.requests import (
    AddWatchMode,
    AddWatchRequest,
    AuthPacket,
    ConnectRequest,
    CreateMode,
    CreateRequest,
    DeleteRequest,
    GetAllChildrenNumberRequest,
    GetChildrenRequest,
    OpCode,
    SetACLRequest,
    SetDataRequest,
)
from tests.bench.ensembles import Ensemble, Layout
from tests.bench.trace.marks import Span
from tests.bench.turns import TurnCoord, Turns, turns_file
from tests.compatibility.differential.wire import Wire
from tests.operating import operate

SESSION_MS: Final = 60_000  # attackers do not ping, and some read for half a minute
ANSWER_TIMEOUT: Final = 30.0  # seconds for one answer
BATCH: Final = 1000  # operations of a multi
Operation = tuple[OpCode, Record]

POLICIES: Final = {
    "/linearizable": "reads=linearizable",
    "/chain": "kind=chain",
    **{f"/{type_}": f"kind=crdt type={type_}" for type_ in DataType},
}
QUOTAS: Final = {"/tenant": 10, "/chain": 10, "/set": 1000}
"""Hard limits for the number of znodes."""

MAX_ACL: Final = (*OPEN_ACL_UNSAFE, *(ACL(1, "sasl", f"{number}é".ljust(1024, "x")) for number in range(255)))
AUTH_ACL: Final = tuple(ACL(perms, "auth", "") for perms in range(15, 32))
"""With 15 identities, this becomes an ACL of 255 entries."""


class Attacker:
    """A client that sends arbitrary requests."""

    def __init__(self, address: Address) -> None:
        self.wire = Wire(address, ANSWER_TIMEOUT)
        self.wire.send(frame(ConnectRequest(EXTENSIONS_VERSION, 0, SESSION_MS, 0, bytes(16), False).encode()))
        self.take()

    def send(self, opcode: OpCode, record: Record | bytes = b"", times: int = 1) -> None:
        body = record if isinstance(record, bytes) else record.encode()
        self.wire.send(frame(REQUEST_HEADER.pack(1, opcode) + body) * times)

    def take(self) -> bytes:
        answer = self.wire.receive()
        if answer is None:
            raise ConnectionError("closed by the server: the session expired, or a limit was reached")
        return answer

    def ask(self, opcode: OpCode, record: Record | bytes = b"") -> int:
        """Send a request and return the error code of its answer."""
        self.send(opcode, record)
        return int(REPLY_HEADER.unpack_from(self.take())[2])

    def log_in(self, identities: int) -> None:
        for number in range(identities):
            self.ask(OpCode.AUTH, AuthPacket(0, "digest", b"user%d:secret" % number))

    def do(self, operations: list[Operation]) -> None:
        for start in range(0, len(operations), BATCH):
            assert self.ask(OpCode.MULTI, encode_multi_request(operations[start : start + BATCH])) == 0


def create(path: str, mode: CreateMode = CreateMode.PERSISTENT) -> Operation:
    return OpCode.CREATE, CreateRequest(path, b"", OPEN_ACL_UNSAFE, mode)


@contextmanager
def clients(address: Address, count: int) -> Iterator[list[Attacker]]:
    attackers = [Attacker(address) for _ in range(count)]
    try:
        yield attackers
    finally:
        for attacker in attackers:
            attacker.wire.close()


# An attack gets the leader's address and a share of its full size. It prepares, yields once, and then begins.

Attack = Callable[[Address, float], Iterator[None]]


def many_authentications(address: Address, share: float) -> Iterator[None]:
    """Send 20,000 `auth` packets at once."""
    with clients(address, 1) as (client,):
        yield
        count = int(20_000 * share)
        client.send(OpCode.AUTH, AuthPacket(0, "digest", b"a:b"), count)
        for _ in range(count):
            client.take()


def many_counts(address: Address, share: float) -> Iterator[None]:
    """Send `getAllChildrenNumber` for the root, which has 50,000 descendants, 20,000 times."""
    with clients(address, 1) as (client,):
        plant(client, "/counted", int(50_000 * share))
        yield
        client.send(OpCode.GET_ALL_CHILDREN_NUMBER, GetAllChildrenNumberRequest("/"), 20_000)
        for _ in range(20_000):
            client.take()


def herd_of_listings(address: Address, share: float) -> Iterator[None]:
    """Let 30 clients list 50,000 children after each change, as after a watch event."""
    with clients(address, 30) as herd:
        plant(herd[0], "/listed", int(50_000 * share))
        yield
        for number in range(10):
            herd[0].do([create(f"/listed/new-{number}")])
            for client in herd:
                client.send(OpCode.GET_CHILDREN, GetChildrenRequest("/listed", False))
            for client in herd:
                client.take()


def long_acl(address: Address, share: float) -> Iterator[None]:
    """Create 20,000 znodes below one with the longest ACL, in which only the last entry permits it."""
    entries = [ACL(31, "ip", f"10.0.0.{number}") for number in range(255)]
    with clients(address, 1) as (client,):
        assert client.ask(OpCode.CREATE, CreateRequest("/guarded", b"", (*entries, *OPEN_ACL_UNSAFE), 0)) == 0
        yield
        client.do([create(f"/guarded/{number}") for number in range(int(20_000 * share))])


def quotas_come_and_go(address: Address, share: float) -> Iterator[None]:
    """Create and delete the quota of a large subtree 5,000 times in one transaction."""
    with clients(address, 1) as (client,):
        plant(client, "/limited", int(50_000 * share))
        client.do([create("/zookeeper/quota/limited")])
        limits = "/zookeeper/quota/limited/zookeeper_limits"
        yield
        client.do([create(limits), (OpCode.DELETE, DeleteRequest(limits, -1))] * 5000)


def byte_by_byte(address: Address, share: float) -> Iterator[None]:
    """Send 100 requests of one megabyte each in small, interleaved pieces."""
    with clients(address, 100) as crowd:
        body = SetDataRequest("/nowhere", bytes(1_000_000), -1).encode()
        data = frame(REQUEST_HEADER.pack(1, OpCode.SET_DATA) + body)
        yield
        for start in range(0, int(len(data) * share), 2000):
            for client in crowd:
                client.wire.send(data[start : start + 2000])


def words(address: Address, share: float) -> Iterator[None]:
    """Send `mntr` and `srvr` without a pause from four connections, while there are 2,000 sessions."""
    with clients(address, int(2000 * share)):
        yield
        until = time.monotonic() + 3.0

        def pester() -> None:
            while time.monotonic() < until:
                with suppress(OSError):
                    for word in ("mntr", "srvr"):
                        ask(str(address), word)

        threads = [threading.Thread(target=pester) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()


def large_session_ends(address: Address, share: float) -> Iterator[None]:
    """Close a session with 150,000 ephemeral znodes."""
    with clients(address, 1) as (client,):
        client.do([create("/crowd")])
        client.do([create(f"/crowd/{number}", CreateMode.EPHEMERAL) for number in range(int(150_000 * share))])
        yield
        client.ask(OpCode.CLOSE_SESSION)


def thousands_of_watchers(address: Address, share: float) -> Iterator[None]:
    """Make 200 changes that 3,000 clients watch. The server disconnects the clients whose events exceed its limit."""
    with clients(address, int(3000 * share)) as watchers:
        for watcher in watchers:
            watcher.ask(OpCode.ADD_WATCH, AddWatchRequest("/", AddWatchMode.PERSISTENT_RECURSIVE))
        with clients(address, 1) as (client,):
            yield
            client.do([create(f"/watched-{number}") for number in range(200)])
            for watcher in watchers:
                with suppress(ConnectionError):
                    for _ in range(200):
                        watcher.take()


def lists_of_sessions(address: Address, share: float) -> Iterator[None]:
    """List 3,000 sessions 100 times."""
    with clients(address, int(3000 * share)) as crowd:
        yield
        for _ in range(100):
            crowd[0].ask(OpCode.LEASE_LIST, LeaseListRequest("", 0, False))


def flood(crowd: list[Attacker], opcode: OpCode, record: Record | bytes, times: int) -> None:
    """Let each client send a request `times` times without waiting, and read all replies."""

    def take_all(client: Attacker) -> None:
        for _ in range(times):
            client.take()

    with ThreadPoolExecutor(2 * len(crowd)) as threads:
        sending = [threads.submit(client.send, opcode, record, times) for client in crowd]
        for future in [*sending, *(threads.submit(take_all, client) for client in crowd)]:
            future.result()


def longest_multi(operations: list[Operation], share: float) -> bytes:
    """Return a multi that repeats the operations until it has a share of the greatest length."""
    length = len(encode_multi_request(operations)) - len(encode_multi_request([]))
    return encode_multi_request(operations * max(1, int(share * (MAX_FRAME_BYTES - 100) / length)))


def churn(path: str, acl: tuple[ACL, ...] = OPEN_ACL_UNSAFE) -> list[Operation]:
    """Return operations that stay within each quota, however often they are repeated."""
    return [(OpCode.CREATE, CreateRequest(path, b"", acl, 0)), (OpCode.DELETE, DeleteRequest(path, -1))]


def longest_multis(address: Address, share: float) -> Iterator[None]:
    """Send eight multis of 1 MB on four connections. They create and delete one znode below a quota."""
    with clients(address, 4) as crowd:
        multi = longest_multi(churn("/tenant/a"), share)
        yield
        flood(crowd, OpCode.MULTI, multi, 2)


def multis_with_auth(address: Address, share: float) -> Iterator[None]:
    """Send eight multis whose `auth` entries become 65,000 entries, and four multis that exceed the limit."""
    with clients(address, 4) as crowd:
        for client in crowd:
            client.log_in(15)
        operations = churn("/tenant/a", AUTH_ACL)
        accepted, refused = encode_multi_request(operations * int(255 * share)), longest_multi(operations, 1.0)
        yield
        flood(crowd, OpCode.MULTI, accepted, 2)
        flood(crowd, OpCode.MULTI, refused, 1)


def many_multis(address: Address, share: float) -> Iterator[None]:
    """Send 200 multis of 30 kB to a chain subtree, on 50 connections."""
    with clients(address, 50) as crowd:
        multi = longest_multi(churn("/chain/a"), 0.03 * share)
        yield
        flood(crowd, OpCode.MULTI, multi, 4)


def many_writes(address: Address, share: float) -> Iterator[None]:
    """Send 100,000 small writes on ten connections, without waiting for replies."""
    with clients(address, 10) as crowd:
        yield
        flood(crowd, OpCode.SET_DATA, SetDataRequest("/linearizable", b"x", -1), int(10_000 * share))


def refused_multis(address: Address, share: float) -> Iterator[None]:
    """Send eight multis with 61,000 operations each, which are refused and audited."""
    with clients(address, 4) as crowd:
        multi = longest_multi([(OpCode.DELETE, DeleteRequest("", -1))], share)
        yield
        flood(crowd, OpCode.MULTI, multi, 2)


def long_audit_records(address: Address, share: float) -> Iterator[None]:
    """Send 80 writes whose path has 1 MB of control characters."""
    with clients(address, 8) as crowd:
        yield
        flood(crowd, OpCode.SET_DATA, SetDataRequest("/" + "\1" * int(1_040_000 * share), b"", -1), 10)


def elements_under_a_long_acl(address: Address, share: float) -> Iterator[None]:
    """Give a CRDT set an ACL that counts as 2 MB, and add 999 elements at the same time."""
    with clients(address, 2) as (setter, adder):
        yield
        setter.send(OpCode.SET_ACL, SetACLRequest("/set", MAX_ACL, -1))
        for number in range(999):
            adder.send(*create(f"/set/{number}"))
        for client in [setter, *[adder] * 999]:
            client.take()


ATTACKS: Final[tuple[Attack, ...]] = (
    many_authentications,
    many_counts,
    herd_of_listings,
    long_acl,
    quotas_come_and_go,
    byte_by_byte,
    words,
    large_session_ends,
    thousands_of_watchers,
    lists_of_sessions,
    longest_multis,
    multis_with_auth,
    many_multis,
    many_writes,
    refused_multis,
    long_audit_records,
    elements_under_a_long_acl,
)


def plant(client: Attacker, parent: str, count: int) -> None:
    client.do([create(parent), *(create(f"{parent}/{number:010d}") for number in range(count))])


@dataclass(frozen=True, slots=True)
class Effect:
    attack: str
    span: Span
    slowest_read: float
    """Longest time in seconds that a lock holder waited for a read."""

    slowest_write: float
    lost_locks: int
    elections: int


class Holder(threading.Thread):
    """A client with a short session that holds a lock, reads and writes in turn, and records its longest waits."""

    def __init__(self, address: Address) -> None:
        super().__init__()
        self._address = address
        self.holds = threading.Event()
        self.is_over = False
        self.has_kept_lock = False
        self.slowest = {"read": 0.0, "write": 0.0}

    def run(self) -> None:
        path = f"/holders/{self._address.port}"
        with suppress(CoordError), connect(str(self._address), session_timeout=4) as client:
            client.ensure_path(path)
            with client.lock(f"{path}/lock"):
                self.holds.set()
                while not self.is_over:
                    self._time("read", lambda: client.get(path))
                    self._time("write", lambda: client.set(path, b"x"))
            self.has_kept_lock = True

    def _time(self, kind: str, call: Callable[[], object]) -> None:
        time.sleep(0.005)
        begin = time.monotonic()
        try:
            call()
        finally:
            self.slowest[kind] = max(self.slowest[kind], time.monotonic() - begin)


class AuditedCoord(TurnCoord):
    def command(self, layout: Layout, number: int) -> list[str]:
        return [*super().command(layout, number), "--audit-log", str(layout.of(number) / "audit")]


def add_subtrees(address: Address) -> None:
    with connect(str(address)) as client:
        for path in [*POLICIES, *QUOTAS]:
            client.ensure_path(path)
        for path, policy in POLICIES.items():
            operate(client, Admin.set_policy, path, policy)
        for path, znodes in QUOTAS.items():
            limits = b"count=-1,bytes=-1=;countHardLimit=%d" % znodes
            client.create(f"/zookeeper/quota{path}")
            client.create(f"/zookeeper/quota{path}/zookeeper_limits", limits)


def term_of(address: Address) -> int:
    return int(monitor(str(address))["zk_coord_term"])


def measure(ensemble: Ensemble, attack: Attack, share: float) -> Effect:
    leader = ensemble.leader()
    address = ensemble.addresses[leader]
    term = term_of(address)
    steps = attack(address, share)
    next(steps)
    holders = [Holder(address), Holder(ensemble.addresses[leader - 1])]
    try:
        for holder in holders:
            holder.start()
        assert all(holder.holds.wait(ANSWER_TIMEOUT) for holder in holders)
        begin = time.perf_counter_ns()
        for _ in steps:
            pass
        span = Span(begin, time.perf_counter_ns())
    finally:
        for holder in holders:
            holder.is_over = True
            holder.join()
    read, write = (max(holder.slowest[kind] for holder in holders) for kind in ("read", "write"))
    lost_locks = sum(not holder.has_kept_lock for holder in holders)
    return Effect(attack.__name__, span, read, write, lost_locks, term_of(ensemble.addresses[ensemble.leader()]) - term)


def run(share: float, attacks: tuple[Attack, ...] = ATTACKS, size: int = 3) -> list[tuple[Effect, Turns]]:
    """Run the attacks. Returns the effect of each with the turns of all servers during it."""
    with Ensemble(AuditedCoord(), size) as ensemble:
        ensemble.start()
        add_subtrees(ensemble.addresses[0])
        effects = [measure(ensemble, attack, share) for attack in attacks]
        for number in range(size):
            ensemble.signal(number, signal.SIGTERM)
        for number in range(size):
            ensemble.wait(number)
        files = [turns_file(ensemble.layout, number) for number in range(size)]
        return [(effect, Turns.read(files, [effect.span])) for effect in effects]


@click.command()
@click.option("--share", type=click.FloatRange(0, 1), default=1.0, help="Of the full size of each attack.")
@click.argument("names", nargs=-1, type=click.Choice([attack.__name__ for attack in ATTACKS]))
def main(share: float, names: tuple[str, ...]) -> None:
    measured = run(share, tuple(attack for attack in ATTACKS if not names or attack.__name__ in names))
    click.echo("| attack | longest turn | slowest read | slowest write | lost locks | elections |")
    click.echo("|---|--:|--:|--:|--:|--:|")
    for effect, turns in measured:
        times = (f"{ms:.0f} ms" for ms in (turns.wall[-1], 1000 * effect.slowest_read, 1000 * effect.slowest_write))
        cells = effect.attack.replace("_", " "), *times, effect.lost_locks, effect.elections
        click.echo(f"| {' | '.join(map(str, cells))} |")
    sys.exit(any(effect.elections or effect.lost_locks for effect, _ in measured))


if __name__ == "__main__":
    main()
