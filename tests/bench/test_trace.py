"""`python -m tests.bench.trace` sees every step and phase of real servers, and attributes time to the right one."""

import json
import os
import signal
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import pytest
from click.testing import CliRunner
from msgspec import convert
from rich.console import Console

from coord.cli.bench.load import LoadError
from coord.cli.bench.scenario import Scenario, run_scenario
from tests.bench.ensembles import Ensemble
from tests.bench.kinds import Coord
from tests.bench.places import Delays
from tests.bench.trace.__main__ import main
from tests.bench.trace.cluster import PROGRAM, TurnTrace
from tests.bench.trace.marks import Count, Event, Phase, Span, read_marks
from tests.bench.trace.phases import SYSTEM_CALLS, marked_totals, profile_of
from tests.bench.trace.steps import Timeline, Trace, Write, trace_of, writes_of
from tests.bench.trace.tables import steps_table, turn_tables

MS = 1_000_000
LEADER = (
    "IDLE 1, WOKEN 3, REQUEST_RECEIVED 6, APPEND_SENT 10, FSYNC_BEGUN 11, FSYNC_ENDED 66, IDLE 78, WOKEN 91,"
    " ACK_RECEIVED 105, APPLY_BEGUN 120, REPLY_SENT 136"
)
FAST = "IDLE 15, WOKEN 21, APPEND_RECEIVED 28, FSYNC_BEGUN 36, FSYNC_ENDED 45, ACK_SENT 55"
SLOW = "IDLE 0, WOKEN 11, APPEND_RECEIVED 12, FSYNC_BEGUN 13, FSYNC_ENDED 80, ACK_SENT 81"


def timeline(text: str, index: int = 7) -> Timeline:
    """Return the timeline of events with times in ms."""
    return Timeline((Event[name], int(ms) * MS, index) for name, ms in map(str.split, text.split(",")))


def traced(what: str) -> str:
    result = CliRunner().invoke(main, f"{what} --duration 0.5 --json")
    assert result.exit_code == 0, result.output
    return result.stdout


def test_write_is_followed_through_first_follower_that_acknowledges_it() -> None:
    leader = timeline(LEADER)
    lagging = timeline("ACK_SENT 12", index=6)
    servers = [leader, timeline(SLOW), lagging, timeline(FAST)]

    trace = trace_of(writes_of([0, 153 * MS], leader), servers, Delays(0, 0))

    assert [step.median_ms for step in trace.steps] == list(range(1, 18))
    assert [step.median_ms for step in trace.steps if step.kind == "fsync"] == [9, 11]
    assert trace.p50_ms == 153


def test_hand_off_is_followed_through_the_disk_of_the_next_holder() -> None:
    """The follower has a turn while the entry is on its way. That turn does not delay the entry."""
    leader = timeline("IDLE 0, WOKEN 0, REQUEST_RECEIVED 0, APPEND_SENT 1")
    follower = timeline(
        "IDLE 20, WOKEN 32, APPEND_RECEIVED 32, FSYNC_BEGUN 32, FSYNC_ENDED 35, WOKEN 39, APPLY_BEGUN 39, REPLY_SENT 39"
    )
    release = Write(Span(0, 44 * MS), 7, leader, follower)

    trace = trace_of([release], [leader, follower], Delays(round_trip_ms=60, fsync_ms=2), is_hand_off=True)

    assert [(step.name, step.median_ms, step.floor_ms) for step in trace.steps if step.median_ms] == [
        ("leader: handle and propose", 1, 0),
        ("leader → follower: entry", 31, 30),
        ("follower: fsync", 3, 2),
        ("follower: wait for the leader", 4, 0),
        ("next holder: get the event, read the queue", 5, 0),
    ]


def test_missing_step_is_reported() -> None:
    leader = timeline(LEADER)
    servers = [leader, timeline(FAST.replace("APPEND_RECEIVED 28,", ""))]

    with pytest.raises(LoadError, match="0 of 1 writes: the event APPEND_RECEIVED is missing"):
        trace_of(writes_of([0, 153 * MS], leader), servers, Delays(0, 0))


def test_profile_is_mean_of_servers_within_span() -> None:
    turn, read = (Count.TURN, 0, 0), (Count.READ, 0, 0)
    early = [(Phase.HANDLE, 1, 0), turn]
    within = [(Phase.HANDLE, 10, 1000), turn, (Phase.RECEIVE, 12, 9000), read, read]
    totals = marked_totals([*early, *within, (Phase.HANDLE, 20, 13_000), turn], Span(10, 20))

    profile = profile_of([totals, totals], operations=4, commits=2)

    assert {name: us for name, us in profile.cpu_us_per_turn.items() if us} == {"handle": 8, "receive": 4, "total": 12}
    assert profile.cpu_us_per_operation["total"] == 3
    assert (profile.per_commit["turns"], profile.per_commit["system_calls"]) == (0.5, 1)


@pytest.mark.ci
@pytest.mark.e2e
@pytest.mark.needs_linux("fdatasync")
def test_every_step_of_a_write_is_seen(capsys: pytest.CaptureFixture[str]) -> None:
    traces = convert(json.loads(traced("write --keys 10 --warmup 0")), dict[str, Trace])

    assert {role: len(trace.steps) for role, trace in traces.items()} == {"leader": 17, "follower": 17}
    for role, trace in traces.items():
        # Waits for a busy server may be 0, and the leader's messages may arrive during the receiver's own fsync.
        for step in trace.steps:
            assert step.median_ms > 0 or any(word in step.name for word in ("busy", "own fsync", "ack", "wait"))
        Console(width=120).print(steps_table(role, trace))
        assert "follower: fsync" in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.e2e
@pytest.mark.needs("gcc")
@pytest.mark.needs_linux("seccomp")
def test_hand_offs_between_regions_are_traced_against_their_floors() -> None:
    traces = convert(json.loads(traced("lock --place regions")), dict[str, Trace])

    half_trips = {"leader → follower": 1, "leader → leader": 2, "follower → follower": 2, "follower → leader": 3}
    assert traces.keys() >= {"leader → follower", "follower → leader"}
    for roles, trace in traces.items():
        floor = sum(step.floor_ms for step in trace.steps)
        assert floor == pytest.approx(30 * half_trips[roles] + 2, abs=10)
        assert floor < trace.p50_ms


@pytest.mark.ci
@pytest.mark.e2e
@pytest.mark.needs_linux("/proc")
def test_every_phase_and_system_call_is_seen(capsys: pytest.CaptureFixture[str]) -> None:
    trace = convert(json.loads(traced("turns --keys 10 --warmup 0")), TurnTrace)

    for profile in (trace.leader, trace.follower):
        unseen = {name for name, value in (profile.cpu_us_per_turn | profile.per_commit).items() if not value}
        assert unseen <= {"other_threads", "preemptions", "fsync", "thread_hand_overs"}
        assert not {"fsync", "thread_hand_overs"} <= unseen, "the loop or the disk's thread writes the log"
    Console(width=80).print(*turn_tables(trace, 2 * trace.commits))
    assert "2.0 operations per commit" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("arguments", "remedy"),
    [
        ("write --servers zk1:2181", "No such option"),
        ("turns --survive-loss", "No such option"),
        ("write --sessions 2", "No such option"),
        ("turns --duration 60", "reduce --duration"),
        ("write --duration 30", "reduce --duration"),
    ],
)
def test_impossible_trace_is_refused(arguments: str, remedy: str) -> None:
    result = CliRunner().invoke(main, arguments)

    assert result.exit_code == 2
    assert remedy in result.output


@pytest.mark.needs("ps")
@pytest.mark.slow
@pytest.mark.e2e
def test_terminated_trace_leaves_no_server_and_no_file(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "tests.bench.trace", "turns", "--duration", "30"]
    with subprocess.Popen(command, env=os.environ | {"TMPDIR": str(tmp_path)}) as process:
        while process.poll() is None and not any(file.stat().st_size for file in tmp_path.glob("*/*.marks")):
            time.sleep(0.05)
        process.terminate()

    assert process.returncode == 1
    assert not list(tmp_path.iterdir())
    assert str(tmp_path) not in subprocess.check_output(["ps", "axww"], text=True)


@pytest.mark.slow
@pytest.mark.e2e
@pytest.mark.needs("strace")
def test_counted_system_calls_agree_with_strace(tmp_path: Path) -> None:
    """The two differ by the calls of the tracing, of the memory allocator, and of the server's stop."""
    kind, marks, log = Coord(), tmp_path / "marks", tmp_path / "strace"
    kind.program = ("strace", "-Df", "-e", "trace=!clock_gettime,futex", "-o", str(log), *PROGRAM, "turns", str(marks))
    with Ensemble(kind, 1) as ensemble:
        ensemble.start()
        start = log.stat().st_size
        run_scenario(ensemble.addresses, Scenario("set", 4, 1, keys=10), warmup=0, duration=2)
        ensemble.signal(0, signal.SIGTERM)
        ensemble.wait(0)

    counts = Counter(mark[0] for mark in read_marks(marks))
    calls = [line for line in log.read_text()[start:].splitlines() if "resumed>" not in line]
    # If the disk is slow, the server waits in trio's own epoll, which the tracing does not count.
    trio_epoll = next(line for line in calls if "EPOLLONESHOT" in line).partition("(")[2].partition(",")[0]
    calls = [
        line for line in calls if f"epoll_ctl({trio_epoll}," not in line and f"epoll_wait({trio_epoll}," not in line
    ]
    # Connecting and stopping take about 250 calls. On a busy machine, there are few turns, and that is more than 5 %.
    assert sum(counts[count] for count in SYSTEM_CALLS) == pytest.approx(len(calls), rel=0.05, abs=400)
