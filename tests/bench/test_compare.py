"""The comparison's arithmetic, its table, and the commands that it starts. A real comparison needs the other servers
and some minutes."""

from dataclasses import replace
from itertools import chain
from pathlib import Path

import pytest
from click.testing import CliRunner

from coord.cli.bench.load import LoadError
from coord.testing.local.ports import free_ports
from tests.bench.compare import FRESH, SIGNALS, Plan, Results, compare, main
from tests.bench.ensembles import Ensemble, Layout
from tests.bench.etcd import _rate, body
from tests.bench.figures import CONSENSUS, LOADS, RESOURCES
from tests.bench.kinds import Coord, Etcd, ZooKeeper, find_zookeeper_release
from tests.bench.machine import require
from tests.bench.places import ONE_MACHINE, PLACES
from tests.bench.recorded.plot import plot
from tests.bench.recorded.report import Figure, Report, Row, markdown, read

NAMES = ["coord", "ZooKeeper 3.8", "etcd 3.4"]


def test_ratio_is_median_of_ratios() -> None:
    """If the machine is slow for a while, neighbouring measurements are affected equally, and their ratio stays the
    same."""
    results = Results()
    for ours, theirs in ((100, 50), (10, 5), (90, 30)):
        results.add("x", "coord", ours)
        results.add("x", "ZooKeeper 3.8", theirs)

    assert results.ratio("x", "coord", "ZooKeeper 3.8") == 2.0
    assert results.median("x", "coord") == 90


def test_table_has_all_rows() -> None:
    results = Results()
    for key in RESOURCES:
        results.add(key, "coord", 1.5)
        results.add(key, "ZooKeeper 3.8", 1.0)

    lines = list(markdown(Report("compare", ["Here."], NAMES, results.rows(RESOURCES, NAMES))))

    assert lines[0] == "| measurement | coord | ZooKeeper 3.8 | etcd 3.4 | ratio to ZooKeeper 3.8 |"
    assert lines[2] == "| writes/s, 1000 × 1 | 1.50 | 1.00 | – | 1.50 |"
    assert lines[5] == "| reads after sync/s, 64 × 1 | 1.50 | 1.00 | – | 1.50 |"
    assert lines[7] == "| gap in writes after kill -9 of the leader | 1.50 ms | 1.00 ms | – | 1.50 |"
    assert lines[2 + len(RESOURCES) :] == ["", "Printed by `compare`.", "Here."]
    assert {line.count("|") for line in lines[:-3]} == {6}


def test_table_shows_missing_figures_as_dashes() -> None:
    lines = list(markdown(Report("", [], NAMES[:2], Results().rows(RESOURCES, NAMES[:2]))))

    assert lines[3] == "| reads/s, 64 × 1 | – | – | – |"


def test_table_shows_the_floor() -> None:
    row = Row(Figure("p50", unit="ms"), {"coord": 4, "ZooKeeper 3.8": 8}, 0.5, floor=3)

    lines = list(markdown(Report("", [], NAMES[:2], [row])))

    assert lines[0] == "| measurement | coord | ZooKeeper 3.8 | at the floor | ratio to ZooKeeper 3.8 |"
    assert lines[2] == "| p50 | 4.00 ms | 8.00 ms | 3.00 ms | 0.50 |"


@pytest.mark.parametrize(("floor", "is_cut"), [(300, False), (3000, True)])
def test_plot_says_when_it_cuts_the_bar_of_a_floor(floor: float, *, is_cut: bool) -> None:
    picture = plot("Here.", [Row(Figure("writes/s"), {"coord": 100}, None, floor)])

    assert f">{floor:,}<" in picture
    assert ("beyond the scale" in picture) == is_cut


def test_each_figure_has_a_measurement() -> None:
    assert {*LOADS, *SIGNALS, *FRESH, "lock"} == {*CONSENSUS, *RESOURCES}


@pytest.mark.parametrize(
    ("arguments", "remedy"),
    [("--places zones,moon", "choose from loopback, zones, regions"), ("--only memory", "choose another --suite")],
)
@pytest.mark.needs_linux("/proc")
def test_impossible_comparison_is_refused(arguments: str, remedy: str) -> None:
    result = CliRunner().invoke(main, arguments)

    assert result.exit_code == 2
    assert remedy in result.output


@pytest.mark.slow
@pytest.mark.e2e
@pytest.mark.needs("zookeeper")
def test_command_writes_a_data_file_that_can_be_plotted(tmp_path: Path) -> None:
    result = CliRunner().invoke(main, f"--places=loopback --suite=resources --only=start --rounds=1 --data={tmp_path}")

    assert result.exit_code == 0, result.output
    report = read(tmp_path / "resources-loopback.json")
    assert "\n".join(markdown(report)) in result.output
    rows = [row for row in report.rows if row.ratio]
    assert [row.figure for row in rows] == [RESOURCES["start"], RESOURCES["memory"]]
    assert plot("Here.", rows).count(">ZooKeeper 3.8<") == 2


@pytest.mark.slow
@pytest.mark.e2e
@pytest.mark.needs_linux("/proc")
def test_only_selected_loads_are_measured() -> None:
    results = compare([Coord()], Plan(ONE_MACHINE, ["get-64x1", "leader"], rounds=2, duration=0.3, jvm_warmup=0))

    assert {key: len(values["coord"]) for key, values in results.values.items()} == {"get-64x1": 2, "leader": 2}


@pytest.mark.slow
@pytest.mark.needs("gcc")
@pytest.mark.needs_linux("seccomp")
@pytest.mark.parametrize("name", ["zones", "regions"])
def test_place_adds_its_delays(name: str) -> None:
    place = PLACES[name]

    without, delays = ONE_MACHINE.probe(), place.probe()

    assert delays.round_trip_ms >= place.added.round_trip_ms
    assert delays.fsync_ms >= place.added.fsync_ms
    # On a busy machine, all samples of one probe may have waited for a core.
    probes = chain([delays], (place.probe() for _ in range(20)))
    assert any(
        each.round_trip_ms < 1.5 * place.added.round_trip_ms
        and each.fsync_ms < 1.5 * (place.added.fsync_ms + without.fsync_ms)
        for each in probes
    )


@pytest.mark.slow
@pytest.mark.e2e
@pytest.mark.needs("gcc", "zookeeper", "etcd")
@pytest.mark.needs_linux("seccomp")
def test_no_server_is_faster_than_the_floor(tmp_path: Path) -> None:
    """A server that beats the floor would have evaded the relay or the slow disk."""
    options = "--etcd --only=leader --only=follower --only=lock --rounds=1 --duration=0.6 --warmup=1"

    result = CliRunner().invoke(main, f"--places=zones {options} --data={tmp_path}")

    assert result.exit_code == 0, result.output
    rows = [row for row in read(tmp_path / "consensus-zones.json").rows if row.medians]
    assert [list(row.medians) for row in rows] == [NAMES] * 3
    for row in rows:
        assert row.floor is not None
        assert all((value < row.floor) == row.figure.is_rate for value in row.medians.values()), row


def test_missing_program_is_reported_with_install_command() -> None:
    with pytest.raises(LoadError, match=r"Frobnicator is not installed.*apt-get install frob-server"):
        require("/nowhere/frob.jar", "Frobnicator", "frob-server")


@pytest.mark.ci
@pytest.mark.needs_linux("/proc")
def test_compare_needs_other_servers_installed(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))

    result = CliRunner().invoke(main, ["--etcd"])

    assert result.exit_code == 1
    assert "apt-get install default-jre-headless" in result.output


def layout(directory: Path) -> Layout:
    for number in range(3):
        (directory / str(number)).mkdir()
    return Layout(directory, [11, 12, 13], [21, 22, 23], [31, 32, 33])


def test_coord_is_started_with_expected_flags(tmp_path: Path) -> None:
    command = Coord().command(layout(tmp_path), 1)

    assert command[1:] == [
        *("-m", "coord", "serve", "--id", "2", "--data", str(tmp_path / "1" / "data")),
        *("--client", "127.0.0.1:12", "--peer", "127.0.0.1:22"),
        *("--members", "1=127.0.0.1:21,2=127.0.0.1:22,3=127.0.0.1:23"),
    ]


def test_zookeeper_gets_its_configuration(tmp_path: Path) -> None:
    command = ZooKeeper("256m").command(layout(tmp_path), 2)

    configuration = Path(command[-1]).read_text().splitlines()
    assert "-Xmx256m" in command
    assert "clientPort=13" in configuration
    assert "server.1=127.0.0.1:21:31" in configuration
    assert not [line for line in configuration if "forceSync" in line], "its fsync stays on, which is the default"
    assert (tmp_path / "2" / "myid").read_text() == "3\n"


def test_etcd_gets_its_peers(tmp_path: Path) -> None:
    command = Etcd().command(layout(tmp_path), 0)

    assert "n0=http://127.0.0.1:21,n1=http://127.0.0.1:22,n2=http://127.0.0.1:23" in command


def test_members_listen_on_their_own_ports_and_reach_each_other_through_relays(tmp_path: Path) -> None:
    relayed = replace(layout(tmp_path), relays={port: port + 100 for port in (21, 22, 23, 31, 32, 33)})

    coord, etcd = (" ".join(kind.command(relayed, 0)) for kind in (Coord(), Etcd()))
    zookeeper = Path(ZooKeeper().command(relayed, 0)[-1]).read_text()

    assert "--peer 127.0.0.1:21 --members 1=127.0.0.1:121,2=127.0.0.1:122," in coord
    assert "--listen-peer-urls http://127.0.0.1:21 --initial-advertise-peer-urls http://127.0.0.1:121" in etcd
    assert "server.1=127.0.0.1:21:31\nserver.2=127.0.0.1:122:132\n" in zookeeper


def test_etcd_bodies_are_grpc_messages() -> None:
    path, message = body("set", 100)

    assert path == "/etcdserverpb.KV/Put"
    assert message[:5] == b"\0" + (len(message) - 5).to_bytes(4, "big")
    assert message[5:] == b"\x0a\x0bcoord-bench\x12\x64" + b"x" * 100
    assert body("get", 100)[1].endswith(b"coord-bench\x38\x01"), "a local read"
    assert body("sync+get", 100)[1].endswith(b"coord-bench"), "a linearizable one"


def test_h2load_output_with_failures_is_refused() -> None:
    printed = (
        "finished in 2.00s, 2758.50 req/s, 300KB/s\n"
        "requests: 5517 total, 5581 started, 5517 done, 5517 succeeded, {} failed, 0 errored, 0 timeout\n"
    )

    assert _rate(printed.format(0)) == 2758.5
    with pytest.raises(LoadError, match="7 failed"):
        _rate(printed.format(7))
    with pytest.raises(LoadError):
        _rate("could not connect")


def test_ports_are_distinct_and_below_ephemeral_range() -> None:
    ports = free_ports(9) + free_ports(9)

    assert len(set(ports)) == 18
    assert max(ports) < 32_768


class Stillborn(Coord):
    """A server that exits immediately."""

    name = "stillborn"

    def command(self, layout: Layout, number: int) -> list[str]:
        return ["/bin/sh", "-c", "echo no room here; exit 3"]


@pytest.mark.ci
def test_server_that_exits_at_start_is_reported_with_its_output() -> None:
    with Ensemble(Stillborn()) as ensemble:
        directory = ensemble.layout.directory
        with pytest.raises(LoadError, match=r"of stillborn ended with exit code 3: no room here"):
            ensemble.start()

    assert not directory.exists()


def test_release_of_zookeeper_is_named_by_its_jars(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BENCH_ZK_JARS", str(tmp_path))
    (tmp_path / "spark-core_2.13-4.1.2.jar").touch()
    with pytest.raises(LoadError, match="has no zookeeper-VERSION"):
        find_zookeeper_release()

    (tmp_path / "zookeeper-3.9.4.jar").touch()

    assert find_zookeeper_release() == ("3.9", str(tmp_path / "zookeeper-3.9.4.jar"))
