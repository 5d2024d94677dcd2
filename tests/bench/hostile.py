"""Load a cluster with expensive client requests, and measure its turns and the effect on other clients.

    python -m tests.bench.hostile                 all attacks, on three servers of this machine
    python -m tests.bench.hostile --share 0.1     smaller ones

Each attack sends requests to the leader for some seconds that are cheap to send and expensive to serve. Meanwhile
another client reads. Exits with 1 if a new leader was elected.
"""

import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from typing import Final

import click

from coord_client._admin.four_letter_words import ask, monitor
from coord_protocol.address import Address
from coord_protocol.extensions import EXTENSIONS_VERSION, LeaseListRequest
from coord_protocol.frames import REPLY_HEADER, REQUEST_HEADER, frame
from coord_protocol.jute import Record
from coord_protocol.multi import encode_multi_request
from coord_protocol.records import ACL, OPEN_ACL_UNSAFE
from coord_protocol.requests import (
    AddWatchMode,
    AddWatchRequest,
    AuthPacket,
    ConnectRequest,
    CreateMode,
    CreateRequest,
    DeleteRequest,
    ExistsRequest,
    GetAllChildrenNumberRequest,
    GetChildrenRequest,
    OpCode,
    SetDataRequest,
)
from tests.bench.ensembles import Ensemble
from tests.bench.snapshot_servers import TurnCoord, turns_file
from tests.bench.trace.marks import Span
from tests.bench.turns import Turns, quantile
from tests.compatibility.differential.wire import Wire

SESSION_MS: Final = 60_000  # attackers do not ping, and some read for half a minute
ANSWER_TIMEOUT: Final = 30.0  # seconds for one answer
BATCH: Final = 1000  # operations of a multi
Operation = tuple[OpCode, Record]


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
    """Make 200 changes that 3,000 clients watch."""
    with clients(address, int(3000 * share)) as watchers:
        for watcher in watchers:
            watcher.ask(OpCode.ADD_WATCH, AddWatchRequest("/", AddWatchMode.PERSISTENT_RECURSIVE))
        with clients(address, 1) as (client,):
            yield
            client.do([create(f"/watched-{number}") for number in range(200)])
            for watcher in watchers:
                for _ in range(200):
                    watcher.take()


def lists_of_sessions(address: Address, share: float) -> Iterator[None]:
    """List 3,000 sessions 100 times."""
    with clients(address, int(3000 * share)) as crowd:
        yield
        for _ in range(100):
            crowd[0].ask(OpCode.LEASE_LIST, LeaseListRequest("", 0, False))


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
)


def plant(client: Attacker, parent: str, count: int) -> None:
    client.do([create(parent), *(create(f"{parent}/{number:010d}") for number in range(count))])


@dataclass(frozen=True, slots=True)
class Effect:
    attack: str
    span: Span
    slowest_read: float
    """Longest time in seconds that another client waited for an answer."""

    elections: int


class Bystander(threading.Thread):
    """Another client of the leader, which reads continuously and records its longest wait."""

    def __init__(self, address: Address) -> None:
        super().__init__()
        self._client = Attacker(address)
        self.is_over = False
        self.slowest = 0.0

    def run(self) -> None:
        with closing(self._client.wire):
            while not self.is_over:
                begin = time.monotonic()
                self._client.ask(OpCode.EXISTS, ExistsRequest("/", False))
                self.slowest = max(self.slowest, time.monotonic() - begin)
                time.sleep(0.002)


def term_of(address: Address) -> int:
    return int(monitor(str(address))["zk_coord_term"])


def measure(ensemble: Ensemble, attack: Attack, share: float) -> Effect:
    address = ensemble.addresses[ensemble.leader()]
    term = term_of(address)
    steps = attack(address, share)
    with ExitStack() as stack:
        next(steps)
        bystander = Bystander(address)
        bystander.start()
        stack.callback(setattr, bystander, "is_over", True)
        begin = time.perf_counter_ns()
        for _ in steps:
            pass
        end = time.perf_counter_ns()
    bystander.join()
    elections = term_of(ensemble.addresses[ensemble.leader()]) - term
    return Effect(attack.__name__, Span(begin, end), bystander.slowest, elections)


def run(share: float, attacks: tuple[Attack, ...] = ATTACKS, size: int = 3) -> list[tuple[Effect, Turns]]:
    """Run the attacks. Returns the effect of each with the turns of all servers during it."""
    with Ensemble(TurnCoord(), size) as ensemble:
        ensemble.start()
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
    click.echo(f"{'':24}{'turn: p99.9':>12}{'longest':>9}{'its cpu':>9}{'slowest read':>14}{'elections':>11}")
    for effect, turns in measured:
        times = f"{quantile(turns.wall, 0.999):9.1f} ms{turns.wall[-1]:6.1f} ms{turns.cpu[-1]:6.1f} ms"
        click.echo(f"{effect.attack:24}{times}{1000 * effect.slowest_read:11.1f} ms{effect.elections:11}")
    sys.exit(any(effect.elections for effect, _ in measured))


if __name__ == "__main__":
    main()
