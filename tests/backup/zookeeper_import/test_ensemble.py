"""The import finds all acknowledged writes of an ensemble, follows running servers, and waits for their stop."""

import os
import socket
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from coord.backup.errors import BootstrapError
from coord.backup.zookeeper_import.conversion import cache_results
from coord.backup.zookeeper_import.ensemble import Ensemble
from coord.core.raft.types import MemberId
from coord.server.storage.errors import DamagedFile, UnfinishedImport
from coord.server.storage.files import RealFiles
from coord.server.storage.store import Store
from tests.backup.zookeeper_import.damage import state_of
from tests.backup.zookeeper_import.sample_files import BOB, CREATE, DELETE, SET_ACL, SET_DATA, snapshot, written
from tests.backup.zookeeper_import.writing import acl, create, entry, log_file, set_data, text
from tests.cli.commands import Ended, Shell
from tests.waiting import wait_until

EPOCH = 1 << 32


def log_up_to(last: int, *more: bytes) -> bytes:
    return log_file(*(entry(EPOCH + n, CREATE, create(f"/{n}", b"", n)) for n in range(1, last + 1)), *more)


def server(parent: Path, number: int, last: int, epoch: int = 1, port: int = 1) -> Path:
    """Write the dataDir of one of three voters, or of the observer 4. Its log creates the znodes /1 to /`last`."""
    lines = [f"server.{n}=127.0.0.1:1:{port}:{'observer' if n == 4 else 'participant'}" for n in (1, 2, 3, 4)]
    base = snapshot().znode("/zookeeper/config", "\n".join(lines).encode()).finished()
    directory = parent / f"zk{number}"
    directory.mkdir(exist_ok=True)
    (directory / "myid").write_text(f"{number}\n")
    return written(directory, {"snapshot.0": base, "log.100000001": log_up_to(last), "currentEpoch": b"%d" % epoch})


def voters(count: int) -> str:
    return "".join(f"server.{n}=zk{n}:2888:3888:participant;0.0.0.0:2181\n" for n in range(1, count + 1))


def configured(directory: Path, configuration: str) -> Path:
    """Replace the text of /zookeeper/config in a server's snapshot."""
    return written(directory, {"snapshot.0": snapshot().znode("/zookeeper/config", configuration.encode()).finished()})


def run_import(data: Path, *arguments: str | Path) -> Ended:
    return Shell("127.0.0.1:1").ask("admin", "migrate", *map(str, arguments), "--data", str(data), "--json")


def run_prepared_import(data: Path, directories: list[Path], before_stop: Callable[[], object]) -> Ended:
    """Run an import with --prepare-until, and call `before_stop` while the import waits."""
    stopped = data.with_name("stopped")
    log = data.with_name("stderr")
    arguments = map(str, ["admin", "migrate", *directories, "--data", data, "--json", "--prepare-until", stopped])
    shell = Shell("127.0.0.1:1")
    with log.open("w") as stderr, shell.start(*arguments, stdout=subprocess.PIPE, stderr=stderr) as process:
        try:
            wait_until(lambda: "prepared up to" in log.read_text())
            before_stop()
        finally:
            stopped.touch()
        stdout, _ = process.communicate()
    return Ended(process.returncode, stdout, log.read_text())


def error_of(done: Ended) -> str:
    assert done.code == 1
    return " ".join((done.stderr + done.text).split())


def following(*directories: Path) -> Ensemble:
    ensemble = Ensemble([(directory, None) for directory in directories])
    ensemble.read()
    return ensemble


@pytest.mark.ci
def test_all_members_get_the_longest_log_in_any_order(tmp_path: Path) -> None:
    one, two, three = server(tmp_path, 1, last=2), server(tmp_path, 2, last=4), server(tmp_path, 3, last=4)

    first = run_import(tmp_path / "a", one, two, three)
    second = run_import(tmp_path / "b", two, one, "--bootstrap-time", first.document["bootstrap_time"])

    assert "up to ZooKeeper's zxid 0x100000004" in first.stderr
    assert first.document["cluster"] == second.document["cluster"]


@pytest.mark.ci
def test_import_of_an_ensemble_without_members_warns(tmp_path: Path) -> None:
    directories = [server(tmp_path, number, last=1) for number in (1, 2)]

    assert "makes one server" in run_import(tmp_path / "a", *directories).stderr
    assert "Warning" not in run_import(tmp_path / "b", *directories, "--members", "1=a:1,2=b:1").stderr


def test_higher_epoch_wins_over_longer_log(tmp_path: Path) -> None:
    """The second leader has discarded the last transaction of the first, and clients have seen that."""
    ensemble = following(server(tmp_path, 1, last=3), server(tmp_path, 2, last=2, epoch=2))

    assert "/3" not in ensemble.newest.found.tree.znodes


@pytest.mark.parametrize(
    ("loser", "winner"),
    [((2, 3, 9), (1, 2, 10)), ((2, 2, 1), (1, 3, 1)), ((1, 2, 1), (2, 2, 1))],
    ids=["epoch", "zxid", "id"],
)
def test_servers_are_ranked_by_epoch_zxid_and_id_in_any_order(
    tmp_path: Path, loser: tuple[int, int, int], winner: tuple[int, int, int]
) -> None:
    """A server is given as id, last transaction and epoch. An epoch that it has only accepted does not count."""
    directories = [written(server(tmp_path, *loser), {"acceptedEpoch": b"11"}), server(tmp_path, *winner)]

    for order in directories, directories[::-1]:
        assert following(*order).newest.files.server_id == winner[0]


@pytest.mark.parametrize(
    ("configuration", "too_few", "enough"),
    [
        pytest.param(voters(4), [1, 2], [1, 2, 4], id="half of the voters"),
        pytest.param(voters(5), [1, 5], [1, 3, 5], id="two of five"),
        pytest.param(voters(3), [1, 7], [1, 7, 3], id="removed server"),
        pytest.param(voters(3) + "server.4=zk4:1:2:observer;0.0.0.0:2181", [1, 4], [1, 2], id="observer"),
        pytest.param(voters(3) + "group.1=1:2:3", [1, 2], [1, 2, 3], id="hierarchical groups"),
        pytest.param("", [1, 1], [1, 2], id="unknown size"),
    ],
)
def test_directories_must_include_a_server_of_every_quorum(
    tmp_path: Path, configuration: str, too_few: list[int], enough: list[int]
) -> None:
    directories = {n: configured(server(tmp_path, n, last=1), configuration) for n in {*too_few, *enough}}

    assert following(*(directories[number] for number in too_few)).missing_majority()
    assert not following(*(directories[number] for number in enough)).missing_majority()


@pytest.mark.parametrize("configuration", [voters(3), ""], ids=["known size", "unknown size"])
def test_server_without_myid_does_not_count_for_the_majority(tmp_path: Path, configuration: str) -> None:
    """Its directory may be a second copy of the other server."""
    one, two = (configured(server(tmp_path, number, last=1), configuration) for number in (1, 2))
    assert not following(one, two).missing_majority()

    (two / "myid").unlink()

    assert following(one, two).missing_majority()


@pytest.mark.parametrize(
    ("older", "newer", "size"), [(3, 5, 5), (5, 3, 3), (5, 0, 5)], ids=["grown", "shrunk", "only the older has one"]
)
def test_majority_follows_the_newest_configuration(tmp_path: Path, older: int, newer: int, size: int) -> None:
    behind = configured(server(tmp_path, 1, last=1), voters(older))
    ahead = configured(server(tmp_path, 2, last=2), voters(newer))

    for ensemble in following(behind, ahead), following(ahead, behind):
        assert len(ensemble.peers) == size
        assert bool(ensemble.missing_majority()) == (size == 5)


def test_server_without_an_epoch_is_accepted_only_alone(tmp_path: Path) -> None:
    """It would lose against any other server, although it may have the latest writes."""
    one, two = server(tmp_path, 1, last=1), server(tmp_path, 2, last=2)
    (two / "version-2/currentEpoch").unlink()

    with pytest.raises(BootstrapError, match="has no file currentEpoch"):
        following(one, two)
    assert (following(two).peers, following(two).missing_majority()) == ([], "")


@pytest.mark.parametrize("content", [b"", b"1x"])
def test_damaged_epoch_does_not_make_a_server_standalone(tmp_path: Path, content: bytes) -> None:
    """A standalone server needs no majority."""
    directory = written(server(tmp_path, 1, last=1), {"currentEpoch": content})

    with pytest.raises(BootstrapError, match="currentEpoch does not contain a number"):
        following(directory)
    assert following(written(directory, {"currentEpoch": b"0"})).missing_majority()


def test_version_directory_can_be_named_instead_of_the_data_directory(tmp_path: Path) -> None:
    ensemble = following(*(server(tmp_path, number, last=number) / "version-2" for number in (1, 2)))

    assert (ensemble.newest.found.zxid, ensemble.missing_majority()) == (EPOCH + 2, "")


@pytest.mark.parametrize("numbers", [[1], [1, 1], [1, 4]], ids=["one", "the same twice", "an observer"])
def test_minority_is_refused_without_force(tmp_path: Path, numbers: list[int]) -> None:
    directories = [server(tmp_path, number, last=2) for number in numbers]

    assert "only on ZooKeeper's other servers (2, 3)" in error_of(run_import(tmp_path / "new", *directories))
    assert run_import(tmp_path / "new", *directories, "--force").code == 0


def test_single_member_of_ensemble_of_unknown_size_is_refused(tmp_path: Path) -> None:
    directory = written(server(tmp_path, 1, last=2), {"snapshot.0": snapshot().finished()})

    assert "may lack acknowledged writes" in error_of(run_import(tmp_path / "new", directory))


def test_copy_of_running_ensemble_is_refused(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as election:
        port = election.getsockname()[1]
        refused = run_import(tmp_path / "new", *(server(tmp_path, number, last=2, port=port) for number in (1, 2)))

    assert f"still runs (its election port 127.0.0.1:{port}" in error_of(refused)


@pytest.mark.needs_linux("file leases")
def test_log_that_is_open_for_writing_is_refused(tmp_path: Path) -> None:
    """This is the only sign of a standalone server in another container."""
    log = written(tmp_path, {"snapshot.0": snapshot().finished(), "log.1": log_file()}) / "version-2" / "log.1"

    with log.open("ab"):
        assert "open for writing" in error_of(run_import(tmp_path / "new", tmp_path))
    with log.open("rb"):
        assert run_import(tmp_path / "new", tmp_path).code == 0


def test_only_the_rest_of_the_log_is_read_again(tmp_path: Path) -> None:
    """The first reading meets a transaction that is half written. The earlier parts are destroyed afterwards."""
    directory = server(tmp_path, 1, last=2)
    written(directory, {"log.100000001": log_up_to(2, entry(EPOCH + 3, CREATE, create("/3", b"", 3))[:30])})
    ensemble = following(directory)
    newer = log_file(entry(EPOCH + 5, CREATE, create("/5", b"", 5)))
    written(directory, {"snapshot.0": b"", "log.100000001": bytes(40) + log_up_to(4)[40:], "log.100000005": newer})

    ensemble.read()

    found = ensemble.newest.found
    assert {"/1", "/2", "/3", "/4", "/5"} < found.tree.znodes.keys()
    assert (found.transactions, found.warnings) == (5, [])


@pytest.mark.parametrize("epoch", [1, 2], ids=["currentEpoch is not copied yet", "new epoch"])
def test_truncated_transaction_is_forgotten(tmp_path: Path, epoch: int) -> None:
    ensemble = following(server(tmp_path, 1, last=3))
    replaced = log_up_to(2, entry(2 * EPOCH + 1, CREATE, create("/other", b"", 3)))
    written(server(tmp_path, 1, last=2, epoch=epoch), {"log.100000001": replaced})

    ensemble.read()

    assert {"/3", "/other"} & ensemble.newest.found.tree.znodes.keys() == {"/other"}


def test_end_of_older_log_that_is_copied_late_is_read(tmp_path: Path) -> None:
    directory = server(tmp_path, 1, last=2, epoch=2)
    written(directory, {"log.200000001": log_file(entry(2 * EPOCH + 1, CREATE, create("/next", b"", 4)))})
    os.utime(directory / "version-2" / "log.100000001", (0, 0))
    ensemble = following(directory)
    written(directory, {"log.100000001": log_up_to(3)})

    ensemble.read()

    assert {"/3", "/next"} < ensemble.newest.found.tree.znodes.keys()


def test_snapshot_from_the_leader_replaces_the_prepared_tree(tmp_path: Path) -> None:
    directory = server(tmp_path, 1, last=2)
    ensemble = following(directory)
    written(directory, {"snapshot.100000009": snapshot().znode("/sent").finished()})

    ensemble.read()

    assert "/sent" in ensemble.newest.found.tree.znodes


def test_prepared_tree_is_not_continued_in_a_new_epoch(tmp_path: Path) -> None:
    """The new leader may have replaced the server's state, although the log and the last zxid are unchanged."""
    directory = server(tmp_path, 1, last=2)
    ensemble = following(directory)
    written(directory, {"currentEpoch": b"2", "snapshot.100000002": snapshot().znode("/sent").finished()})

    ensemble.read()

    assert "/sent" in ensemble.newest.found.tree.znodes


@pytest.mark.parametrize("padding", [0, 1000])
def test_prepared_tree_is_not_continued_if_the_log_became_shorter(tmp_path: Path, padding: int) -> None:
    directory = server(tmp_path, 1, last=3)
    ensemble = following(directory)
    written(directory, {"log.100000001": log_up_to(2).rstrip(b"\0") + bytes(padding)})

    ensemble.read()

    assert "/3" not in ensemble.newest.found.tree.znodes


def test_whole_log_that_is_copied_late_is_read(tmp_path: Path) -> None:
    directory = server(tmp_path, 1, last=2, epoch=2)
    written(directory, {"log.200000001": log_file(entry(2 * EPOCH + 1, CREATE, create("/next", b"", 4)))})
    ensemble = following(directory)
    written(directory, {"log.100000003": log_file(entry(EPOCH + 3, CREATE, create("/3", b"", 3)))})

    ensemble.read()

    assert {"/3", "/next"} < ensemble.newest.found.tree.znodes.keys()


def test_each_server_continues_its_own_tree(tmp_path: Path) -> None:
    one = written(server(tmp_path, 1, last=1), {"snapshot.0": snapshot().znode("/own").finished()})
    ensemble = following(one, server(tmp_path, 2, last=1))
    server(tmp_path, 2, last=2)

    ensemble.read()

    created = [{"/own", "/2"} & each.found.tree.znodes.keys() for each in ensemble.servers]
    assert created == [{"/own"}, {"/2"}]


def test_damage_after_the_preparation_is_reported_and_leaves_no_trace(tmp_path: Path) -> None:
    """The damage shows only after the create has been applied to the prepared tree."""
    directory = server(tmp_path, 1, last=2)
    ensemble = following(directory)
    written(directory, {"log.100000001": log_up_to(2, entry(EPOCH + 3, CREATE, create("/damaged", b"", 3) + b"?"))})

    with pytest.raises(DamagedFile, match="left over"):
        ensemble.read()
    server(tmp_path, 1, last=3)
    ensemble.read()

    assert ensemble.newest.found.tree == following(directory).newest.found.tree


@pytest.mark.ci
def test_prepared_import_has_the_writes_until_the_stop(tmp_path: Path) -> None:
    directories = [server(tmp_path, number, last=1) for number in (1, 2)]
    prepared = run_prepared_import(tmp_path / "a", directories, lambda: server(tmp_path, 1, last=3))
    first = prepared.document

    plain = run_import(tmp_path / "b", *directories, "--bootstrap-time", first["bootstrap_time"])

    assert "up to ZooKeeper's zxid 0x100000003" in prepared.stderr
    assert first["cluster"] == plain.document["cluster"]


@pytest.mark.parametrize(
    ("kind", "body"),
    [
        (CREATE, create("/1/child", b"", 1)),
        (DELETE, text("/2")),
        (SET_DATA, set_data("/1", b"new", 1)),
        (SET_ACL, text("/1") + acl(BOB) + bytes([0, 0, 0, 1])),
    ],
    ids=["create", "delete", "setData", "setACL"],
)
def test_cached_results_follow_later_transactions(tmp_path: Path, kind: int, body: bytes) -> None:
    directory = server(tmp_path, 1, last=2)
    prepared = following(directory)
    cache_results(prepared.newest.found.tree)
    written(directory, {"log.100000001": log_up_to(2, entry(EPOCH + 3, kind, body))})

    prepared.read()

    found, fresh = prepared.newest.found, following(directory).newest.found
    assert (found.tree.digest(), state_of(found)) == (fresh.tree.digest(), state_of(fresh))


def test_directory_that_holds_the_source_is_refused_untouched(tmp_path: Path) -> None:
    directory = server(tmp_path, 1, last=1)
    before = sorted(tmp_path.rglob("*"))

    for data in directory, tmp_path:
        refused = run_import(data, directory, "--force")
        assert refused.code == 2
        assert "holds ZooKeeper's files: name a new directory" in refused.stderr

    assert sorted(tmp_path.rglob("*")) == before


@pytest.mark.ci
def test_no_server_starts_in_a_prepared_directory_until_an_import_has_succeeded(tmp_path: Path) -> None:
    """An empty server would tell the clients that their sessions have expired, and grant their locks again."""
    directories = [server(tmp_path, number, last=1) for number in (1, 2)]
    data = tmp_path / "new"
    prepared = run_prepared_import(data, directories, (directories[1] / "myid").unlink)
    assert "other servers" in error_of(prepared)

    with pytest.raises(UnfinishedImport):
        Store.open(RealFiles(str(data)), MemberId(1), repairs=True)

    assert run_import(data, directories[0], server(tmp_path, 3, last=1)).code == 0
    Store.open(RealFiles(str(data)), MemberId(1)).close()


def test_myid_of_a_standalone_server_is_ignored(tmp_path: Path) -> None:
    directory = written(tmp_path, {"snapshot.0": snapshot().finished(), "log.100000001": log_up_to(1)})
    (directory / "myid").write_text("replace this text with the cluster-unique zookeeper's instance id (1-255)\n")

    assert "/1" in following(directory).newest.found.tree.znodes


def test_preparation_reports_problems_before_the_stop(tmp_path: Path) -> None:
    directories = [server(tmp_path, number, last=1) for number in (1, 2)]
    option = ("--prepare-until", str(tmp_path / "stopped"))
    assert "other servers" in error_of(run_import(tmp_path / "new", directories[0], *option))
    assert "not empty" in error_of(run_import(server(tmp_path, 3, last=1), *directories, *option))

    written(directories[1], {"log.100000001": log_up_to(1, entry(EPOCH + 2, CREATE, create("/a\0", b"", 2)))})

    assert "--drop-invalid" in error_of(run_import(tmp_path / "new", *directories, *option))


def test_preparation_of_several_members_needs_their_common_time(tmp_path: Path) -> None:
    """Otherwise the members would get different cluster ids, and the operator would learn that only after the stop."""
    options = ("--prepare-until", str(tmp_path / "stopped"), "--members", "1=a:2281,2=b:2281,3=c:2281")

    refused = run_import(tmp_path / "new", server(tmp_path, 1, last=1), *options)

    assert "the same --bootstrap-time" in refused.stderr
