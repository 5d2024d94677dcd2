"""The guides' recipes for operators are safe when a step fails, and when they run twice.

The blocks run as if pasted into a terminal, without `set -e`. `test_operations.py` runs them with live servers.
"""

import shutil
from contextlib import closing
from pathlib import Path

import pytest

from coord.backup.bootstrap import load
from coord.backup.survivors import Survivor
from coord.server.storage.files import RealFiles, StoppedFiles
from tests.backup.building import OldCluster, is_reserved
from tests.docs.reader import examples_in, run, shell_environment

pytestmark = [pytest.mark.ci, pytest.mark.e2e, pytest.mark.needs("bash"), pytest.mark.timeout(180)]

# Servers are only recorded. The other functions let one unprivileged user play the root user and the pods.
FUNCTIONS = """
coord() { if [ $1 = serve ]; then echo STARTED; else command coord "$@"; fi; }
systemctl() { echo STOPPED; }
on_all() { eval "$1"; }
runuser() { coord "${@:5}"; }
helm() { echo STARTED; }
kubectl() {
    case $1 in
        cp) install -D $2 ${3/:/\\/} ;;
        exec) (cd $2 && "${@:4}") ;;
    esac
}
"""
MEMBERS = [Path(f"coord-cluster/member-{member}/data") for member in (1, 2, 3)]
TRIAL = Path("trial/member-1/data")


@pytest.fixture(autouse=True)
def in_new_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def old_cluster() -> OldCluster:
    paste("coord init a b c")
    return OldCluster()


def find_block(guide: str, words: str) -> str:
    (text,) = [example.text for example in examples_in(f"coord/docs/guides/{guide}.md") if words in example.text]
    return text


def paste(block: str) -> str:
    """Run a block and return its output. Its commands find no server."""
    environment = shell_environment() | {"COORD_SERVERS": "127.0.0.1:1", "COORD_TIMEOUT": "0.2"}
    _, output = run(["bash", "-c", f"{FUNCTIONS}{block}\nwait"], environment, Path.cwd(), 120)
    return output


def has_znode(directory: Path, path: str) -> bool:
    with closing(Survivor(StoppedFiles(str(directory)))) as survivor:
        return path in load(survivor).znodes


@pytest.mark.parametrize(("words", "directories"), [("restored=yes", MEMBERS), ("[ -d trial ]", [TRIAL])])
def test_servers_start_only_after_a_restore(old_cluster: OldCluster, words: str, directories: list[Path]) -> None:
    block = find_block("backup", words)
    old_cluster.member(MEMBERS[0], 1, old_cluster.last)

    assert "STARTED" not in paste(block)
    assert all(map(is_reserved, directories))

    old_cluster.save(Path("saved.snap"), old_cluster.last)
    assert paste(block).count("STARTED") == len(directories)


@pytest.mark.parametrize(("words", "directories"), [("|| exit", MEMBERS), ("damaged-", [TRIAL])])
def test_each_rebuild_uses_the_current_data(old_cluster: OldCluster, words: str, directories: list[Path]) -> None:
    """In the second round, the other members have directories too."""
    paste("coord init a --folder trial")
    block = find_block("backup", words)
    assert "STARTED" not in paste(block)

    for path in "/first", "/second":
        old_cluster.client.create(path)
        shutil.rmtree(directories[0], ignore_errors=True)
        old_cluster.member(directories[0], 1, old_cluster.last)

        assert paste(f"sleep 1\n{block}").count("STARTED") == len(directories)  # `now` counts whole seconds
        assert all(has_znode(directory, path) for directory in directories)


@pytest.mark.parametrize("words", ["restored=yes", "|| exit"])
def test_directory_of_a_running_server_stays_in_place(old_cluster: OldCluster, words: str) -> None:
    old_cluster.save(Path("saved.snap"), old_cluster.last)
    old_cluster.member(MEMBERS[0], 1, old_cluster.last)

    with closing(RealFiles(str(MEMBERS[1]))) as running:
        running.lock()

        assert "STARTED" not in paste(find_block("backup", words))
        assert running.names() == ["lock"]


def test_undo_of_a_deletion_stops_until_the_operator_has_chosen_a_moment() -> None:
    block = "coord() { echo CALLED >&2; }\n" + find_block("history", "--live")

    assert "CALLED" not in paste(block)
    assert "CALLED" in paste(f"before=7\n{block}")


def test_systemd_restore_can_be_retried_but_never_reuses_its_time(old_cluster: OldCluster) -> None:
    now = paste("cp coord-cluster/hosts.toml .; date -u +%FT%TZ")
    block = f"now={now}" + find_block("deployment", "runuser")
    block = block.replace("/var/lib/", "").replace(" -o coord", "").replace(" -g coord", "")

    paste(block)
    assert is_reserved(Path("coord"))

    old_cluster.save(Path("saved.snap"), old_cluster.last)
    assert "member 1 of the new cluster" in paste(block)
    assert "Error: coord is not empty" in paste(block)


def test_kubernetes_starts_no_pod_after_a_failed_copy_or_restore(old_cluster: OldCluster) -> None:
    block = find_block("deployment", "kubectl cp") + find_block("deployment", "replicas=3 --wait")
    block = block.replace("/tmp", "tmp").replace("/data", "data")
    backup = Path("saved.snap")

    backup.write_bytes(b"damaged")
    assert "STARTED" not in paste(block)

    old_cluster.save(backup, old_cluster.last)
    assert "STARTED" in paste(f"sleep 1\n{block}")

    backup.unlink()  # the pods still have the earlier copy
    assert "STARTED" not in paste(block)


@pytest.mark.usefixtures("old_cluster")
def test_failed_membership_changes_keep_the_member_list_and_start_no_server() -> None:
    add = find_block("members", "member add")
    assert "STARTED" in paste(add)

    assert "STARTED" not in paste(add)
    assert "STARTED" not in paste(find_block("members", "member move"))
    paste(find_block("members", "member remove"))
    assert "members.5" in Path("coord-cluster/hosts.toml").read_text()


@pytest.mark.usefixtures("old_cluster")
def test_second_replacement_of_all_keys_keeps_the_current_folder() -> None:
    block = find_block("security", "leaked/hosts.toml")
    paste(block)
    MEMBERS[0].mkdir()

    paste(block)

    assert MEMBERS[0].exists()


def test_failed_check_of_the_log_keeps_the_stored_head() -> None:
    Path("head").write_text("stored")

    paste(find_block("backup", "next-head"))

    assert Path("head").read_text() == "stored"


def test_first_check_of_the_log_reports_an_outage() -> None:
    output = paste(find_block("backup", "next-head") + '\necho "exit code $?"')

    assert "exit code 3" in output


@pytest.mark.parametrize("prepared", [2, 3])
def test_zookeeper_keeps_running_unless_the_migrations_wait(prepared: int) -> None:
    Path("migrate.log").write_text("prepared\n" * prepared)

    assert "STOPPED" not in paste("false & wait\n" + find_block("from-zookeeper", "touch stopped"))
