"""The load generator with a real socket: it counts answers, and detects wrong behaviour of the server."""

import socket
import threading
import time
from collections.abc import Iterator
from functools import partial
from time import monotonic

import pytest
import trio

from coord.cli.bench.load import ConnectionOptions, Load, LoadError, LoadResult
from coord.cli.bench.scenario import Scenario, run_scenario
from coord.cli.bench.workloads import Creates
from coord_client import connect
from coord_protocol.address import Address
from coord_protocol.errors import Code
from coord_protocol.requests import OpCode
from tests.cli.bench.tiny_server import Reply, TinyServer, tiny_server

SECONDS = 0.15


@pytest.fixture
def server() -> Iterator[TinyServer]:
    with tiny_server() as server:
        yield server


def load(server: TinyServer, mix: str, sessions: int = 3, outstanding: int = 1) -> LoadResult:
    scenario = Scenario(mix, sessions, outstanding, size=10, keys=20)
    return run_scenario([server.address], scenario, warmup=0.02, duration=SECONDS)


@pytest.mark.ci
@pytest.mark.parametrize("mix", ["set", "get", "sync+get", "50/50", "create"])
@pytest.mark.parametrize("outstanding", [1, 16])
def test_load_runs_and_leaves_nothing_behind(server: TinyServer, mix: str, outstanding: int) -> None:
    began = monotonic()
    measured = load(server, mix, outstanding=outstanding)
    elapsed = monotonic() - began

    assert measured.latencies.count > 20
    assert not measured.errors
    assert measured.out_of_order == measured.went_back == measured.unanswered == measured.lost == 0
    assert SECONDS <= measured.seconds <= elapsed
    assert 0 < measured.latencies.quantile(0.5) <= measured.latencies.highest < elapsed * 1e9
    assert server.znodes == {}


@pytest.mark.ci
def test_operation_of_two_requests_counts_once(server: TinyServer) -> None:
    measured = load(server, "sync+get", outstanding=8)

    assert 0 < measured.latencies.count <= server.requests / 2


@pytest.mark.ci
def test_single_requests_survive_partial_reads_and_writes(server: TinyServer) -> None:
    scenario = Scenario("50/50", sessions=2, outstanding=1, size=1_000_000, keys=2)

    measured = run_scenario([server.address], scenario, warmup=0.0, duration=SECONDS)

    assert measured.out_of_order == measured.unanswered == 0
    assert not measured.errors


@pytest.mark.ci
def test_large_window_survives_partial_reads_and_writes(server: TinyServer) -> None:
    """With values of 200 KB neither a window of requests nor its replies fit into a socket's buffer."""
    scenario = Scenario("50/50", sessions=2, outstanding=16, size=200_000, keys=5)

    measured = run_scenario([server.address], scenario, warmup=0.0, duration=0.3)

    assert measured.latencies.count > 0
    assert measured.out_of_order == measured.unanswered == 0
    assert not measured.errors


@pytest.mark.parametrize("outstanding", [1, 4])
def test_error_replies_are_counted_by_code_only(server: TinyServer, outstanding: int) -> None:
    def spoil(opcode: OpCode, reply: Reply) -> Reply:
        xid, zxid, _ = reply
        return (xid, zxid, Code.NO_AUTH) if xid % 2 else reply

    server.spoil = spoil
    measured = load(server, "set", outstanding=outstanding)

    assert set(measured.errors) == {Code.NO_AUTH}
    assert abs(measured.errors[Code.NO_AUTH] - measured.latencies.count) < 100


@pytest.mark.ci
def test_decreasing_zxid_is_detected(server: TinyServer) -> None:
    """It violates the single system image that ZooKeeper guarantees to a session."""

    def spoil(opcode: OpCode, reply: Reply) -> Reply:
        xid, zxid, code = reply
        return xid, zxid - 1000 if xid % 10 == 9 else zxid, code

    server.zxid = 5000
    server.spoil = spoil
    for outstanding in (1, 4):
        measured = load(server, "set", outstanding=outstanding)
        assert measured.went_back > 0


@pytest.mark.ci
def test_replies_out_of_order_are_detected(server: TinyServer) -> None:
    def spoil(opcode: OpCode, reply: Reply) -> Reply:
        xid, zxid, code = reply
        return xid ^ 1, zxid, code

    server.spoil = spoil
    for outstanding in (1, 4):
        measured = load(server, "set", outstanding=outstanding)
        assert measured.out_of_order > 0


def test_request_without_reply_is_reported(server: TinyServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.cli.bench.load.DRAIN_NS", 50_000_000)
    server.spoil = lambda opcode, reply: reply if reply[0] < 5 else None

    measured = load(server, "set", sessions=3, outstanding=1)

    assert measured.unanswered == 3
    assert measured.longest_gap_ns > SECONDS * 1e9 * 0.9


def test_lost_connection_is_reported_with_address(server: TinyServer) -> None:
    server.hang_up_after = 50

    with pytest.raises(LoadError, match=rf"127\.0\.0\.1:{server.address.port} after .*closed.*--survive-loss"):
        load(server, "set")


def test_session_reconnects_after_lost_connection(server: TinyServer) -> None:
    server.hang_up_after = 50

    scenario = Scenario("set", sessions=3, outstanding=4, size=10, keys=20)
    measured = run_scenario([server.address], scenario, warmup=0, duration=SECONDS, survives_loss=True)

    assert measured.reconnects == 1
    assert 0 < measured.lost <= 4
    assert measured.out_of_order == measured.unanswered == 0
    assert measured.latencies.count > 0


@pytest.mark.ci
def test_gap_is_longest_time_without_success(server: TinyServer) -> None:
    """All requests between 50 and 650 ms fail. The bounds allow for a busy machine."""
    broken = threading.Event()

    def spoil(opcode: OpCode, reply: Reply) -> Reply:
        xid, zxid, code = reply
        return xid, zxid, Code.CONNECTION_LOSS if broken.is_set() else code

    server.spoil = spoil
    scenario = Scenario("set", sessions=2, outstanding=1, size=10, keys=5)
    measured = run_scenario(
        [server.address],
        scenario,
        warmup=0.0,
        duration=1.0,
        actions=[(0.65, broken.clear), (0.05, broken.set)],  # actions are sorted by time
    )

    assert measured.longest_gap_ns > 300e6
    assert measured.gap_started < 0.35


def test_meter_is_read_at_start_and_end(server: TinyServer) -> None:
    readings: list[float] = []

    def meter() -> float:
        readings.append(time.monotonic())
        return readings[-1]

    scenario = Scenario("get", sessions=1, outstanding=1, size=10, keys=5)
    measured = run_scenario([server.address], scenario, warmup=0.05, duration=0.1, meter=meter)

    assert len(readings) == 2
    assert measured.metered == pytest.approx(readings[1] - readings[0])
    assert measured.metered == pytest.approx(measured.seconds, abs=0.02)
    assert 0 < measured.generator_cpu <= measured.seconds


def test_refused_connection_is_reported_with_address() -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = Address(*closed.getsockname())

        with pytest.raises(LoadError, match=rf"127\.0\.0\.1:{address.port}: .*refused"):
            run_scenario([address], Scenario("set", 1, 1), warmup=0, duration=0.1)


def test_more_sessions_than_file_descriptors_are_refused(server: TinyServer) -> None:
    with pytest.raises(LoadError, match=r"10000000 sessions need .* descriptors.*ulimit"):
        run_scenario([server.address], Scenario("set", 10_000_000, 1), warmup=0, duration=0.1)


async def test_failed_setup_leaves_nothing_behind(coord_address: str) -> None:
    """The znodes that were created before the error would keep the application's quota full."""
    scenario = Scenario("set", sessions=1, outstanding=1, keys=10)
    access = ConnectionOptions(chroot="/app")
    run = partial(run_scenario, [Address.parse(coord_address)], scenario, warmup=0, duration=0.1, access=access)
    async with connect(coord_address) as client:
        await client.create("/app")
        await client.put("/zookeeper/quota/app/zookeeper_limits", b"countHardLimit=5", make_parents=True)

        with pytest.raises(LoadError, match="CREATE"):
            await trio.to_thread.run_sync(run)

        assert not await client.get_children("/app")


def test_load_that_survives_losses_reports_sessions_that_never_open(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.cli.bench.load.SESSION_TIMEOUT_MS", 20)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = Address(*closed.getsockname())
        refused = Load([address], Creates("/bench", b""), sessions=2, outstanding=1, survives_loss=True)

        with pytest.raises(LoadError, match="only 0 of 2 sessions"):
            refused.run(warmup=0, duration=0.1)
