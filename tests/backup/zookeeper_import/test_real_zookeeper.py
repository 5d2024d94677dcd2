"""Import from a Debian ZooKeeper: clients find all their data in coord."""

import shutil
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest

import coord
from coord.backup.zookeeper_import.files import ServerFiles
from coord.testing.local.cluster import LocalCluster
from coord.testing.local.ports import LOOPBACK, free_ports
from coord_client import connect
from tests.backup.building import is_reserved
from tests.backup.zookeeper_import.damage import damaged, is_refused
from tests.backup.zookeeper_import.keeper import Tree, client_of, tree_of, write_everything, zookeeper
from tests.cli.commands import Ended, Shell
from tests.waiting import wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.needs("zookeeper")]

BOB = ("digest", "bob:secret")


@dataclass(frozen=True)
class Left:
    """The files and the last tree of a killed server."""

    directory: Path
    tree: Tree
    """The tree as clients last saw it."""
    session: tuple[int, bytes]
    """Id and password of the session that was open."""

    @property
    def files(self) -> list[str]:
        return sorted(path.name for path in (self.directory / "version-2").iterdir())


def killed(directory: Path, properties: Mapping[str, str] | None = None) -> Left:
    """Kill a server while its client is connected, so that the session is not closed."""
    with ExitStack() as clients, zookeeper(directory, properties) as keeper:
        client = clients.enter_context(client_of(keeper.address, auth_data=[BOB], timeout=40))
        write_everything(client)
        # ZooKeeper starts snapshots at random intervals, and skips one while the previous one is being written.
        wait_until(lambda: bool(client.set("/app", b"once more")) and has_several(directory))
        return Left(directory, tree_of(client), client.client_id)


def has_several(directory: Path) -> bool:
    """Whether there are several snapshots and several logs."""
    names = [path.name for path in directory.glob("version-2/*")]
    return all(sum(name.startswith(kind) for name in names) > 2 for kind in ("snapshot", "log"))


@pytest.fixture(scope="module")
def left(tmp_path_factory: pytest.TempPathFactory) -> Left:
    """A server that was killed after several snapshots and logs."""
    directory = tmp_path_factory.mktemp("import") / "zookeeper"
    return killed(directory)


def run_import(directory: Path, data: Path, *options: str) -> Ended:
    return Shell("127.0.0.1:1").ask("admin", "migrate", str(directory), "--data", str(data), *options)


def moved(directory: Path, data: Path, *options: str) -> Ended:
    done = run_import(directory, data, *options)
    assert done.code == 0, done.stderr
    return done


def served(data: Path) -> Tree:
    with coord.embedded(data) as server, client_of(server.address, auth_data=[BOB]) as client:
        return tree_of(client)


def compare(here: Tree, there: Tree) -> None:
    """Check that the trees are equal, except for the servers' own znodes."""
    assert here.keys() - there.keys() <= {"/zookeeper/ext", "/zookeeper/config"}
    for path in there.keys() - {"/", "/zookeeper", "/zookeeper/config"}:
        assert here[path] == there[path], path


def test_import_contains_everything_clients_can_see(left: Left, tmp_path: Path) -> None:
    done = moved(left.directory, tmp_path / "data")

    assert "ZooKeeper's digest of it is the same" in done.text
    assert "1 session continues" in done.text
    warnings = [line for line in done.stderr.splitlines() if line.startswith("Warning")]
    assert all("was not finished" in line for line in warnings), "it may have been killed while it wrote a snapshot"
    compare(served(tmp_path / "data"), left.tree)


def test_client_resumes_its_session_with_zookeepers_password(left: Left, tmp_path: Path) -> None:
    moved(left.directory, tmp_path / "data")

    with coord.embedded(tmp_path / "data") as server, client_of(server.address, client_id=left.session) as client:
        assert client.client_id == left.session
        assert client.exists("/held").ephemeralOwner == left.session[0]


@pytest.mark.needs_linux("/proc")
def test_running_zookeeper_is_refused_even_before_its_first_write(left: Left, tmp_path: Path) -> None:
    """The server has no file open then."""
    directory = shutil.copytree(left.directory, tmp_path / "zookeeper")

    with zookeeper(directory) as keeper:
        refused = run_import(directory, tmp_path / "data")

    assert refused.code == 1
    assert f"ZooKeeper still runs (process {keeper.process.pid} serves" in " ".join(refused.stderr.split())
    moved(directory, tmp_path / "data")


def test_numbers_continue_above_zookeepers(left: Left, tmp_path: Path) -> None:
    moved(left.directory, tmp_path / "data")

    with coord.embedded(tmp_path / "data") as server, client_of(server.address, auth_data=[BOB]) as client:
        path, stat = client.create("/multi/n-", b"", sequence=True, include_data=True)
        queue = client.create("/app/queue/n-", b"", sequence=True)

    zxids = [zxid for _, stat, _ in left.tree.values() for zxid in (stat[0], stat[1], stat[10])]
    assert path == "/multi/n-0000000001"
    assert queue == f"/app/queue/n-{(left.tree['/app/queue'][1][5] + left.tree['/app/queue'][1][9]) // 2:010}"
    assert stat.czxid > max(zxids)


def test_every_snapshot_with_its_logs_gives_same_tree(left: Left, tmp_path: Path) -> None:
    """Snapshots are fuzzy: they may contain znodes that were created while they were written. This also tests reading
    the logs."""
    copy = tmp_path / "copy"
    shutil.copytree(left.directory, copy)
    snapshots = sorted(copy.glob("version-2/snapshot.*"), key=lambda path: int(path.suffix[1:], 16))
    trees = []
    while snapshots:
        done = moved(copy, tmp_path / snapshots[-1].name)
        assert "digest of it is the same" in done.text
        trees.append(served(tmp_path / snapshots[-1].name))
        snapshots.pop().unlink()

    assert len(trees) > 2
    for tree in trees:
        compare(tree, left.tree)


def test_members_made_from_same_files_form_one_cluster(left: Left, tmp_path: Path) -> None:
    members = "1=127.0.0.1:7001,2=127.0.0.1:7002"
    first = moved(left.directory, tmp_path / "1", "--members", members, "--json").document
    second = moved(
        left.directory,
        tmp_path / "2",
        "--members",
        members,
        "--id",
        "2",
        "--bootstrap-time",
        first["bootstrap_time"],
        "--json",
    ).document

    assert (first["cluster"], first["zxid"]) == (second["cluster"], second["zxid"])
    assert "--id 2" in moved(left.directory, tmp_path / "3", "--members", members).text
    again = run_import(left.directory, tmp_path / "1")
    assert again.code == 1


@pytest.fixture
def new_cluster(left: Left, tmp_path: Path) -> LocalCluster:
    """A cluster of three members whose directories were imported, not yet started."""
    ports = free_ports(6)
    members = ",".join(f"{member}={LOOPBACK}:{port}" for member, port in enumerate(ports[3:], 1))
    bootstrap_time: tuple[str, ...] = ()
    for member in (1, 2, 3):
        place = ("--id", str(member), "--members", members, "--json", *bootstrap_time)
        bootstrap_time = (
            "--bootstrap-time",
            moved(left.directory, tmp_path / f"member-{member}", *place).document["bootstrap_time"],
        )
    return LocalCluster(tmp_path, ports[:3], ports[3:])


async def test_three_imported_members_serve_together(left: Left, new_cluster: LocalCluster) -> None:
    async with new_cluster:
        await new_cluster.start()
        async with connect(new_cluster.servers) as client:
            data, stat = await client.get("/multi")
            written = await client.set("/multi", b"here", version=stat.version)
            paths = [await client.create("/app/n-", sequence=True) for _ in range(2)]

    assert data == left.tree["/multi"][0]
    assert written.mzxid > stat.mzxid
    assert paths == ["/app/n-0000000001", "/app/n-0000000002"]


@pytest.fixture(scope="module", params=["gz", "snappy"])
def compressed(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> tuple[str, Left]:
    directory = tmp_path_factory.mktemp("import") / "zookeeper"
    properties = {"zookeeper.snapshot.compression.method": request.param}
    return request.param, killed(directory, properties)


def test_gzip_snapshots_are_read_and_snappy_ones_refused(compressed: tuple[str, Left], tmp_path: Path) -> None:
    method, left = compressed

    done = run_import(left.directory, tmp_path / "data")

    if method == "gz":
        assert done.code == 0
        assert ".gz and" in done.text
        compare(served(tmp_path / "data"), left.tree)
    else:
        assert done.code == 1
        assert "snapshot.compression.method=gz" in done.stderr
        assert is_reserved(tmp_path / "data")


def test_damaged_byte_is_refused_or_has_no_effect(left: Left, tmp_path: Path) -> None:
    """Changes some hundred bytes in all files, including unused ones: older snapshots and logs, and padding."""
    copy = tmp_path / "copy"
    shutil.copytree(left.directory, copy)
    sound = ServerFiles(copy, None).read()
    refused = set()
    for path in copy.glob("version-2/*"):
        content = path.read_bytes()
        for offset in {*range(0, len(content.rstrip(b"\0")), 53), len(content) - 1}:
            with damaged(path, offset):
                if is_refused(copy, path.name, sound):
                    refused.add(path.name)

    assert sound.snapshot is not None
    assert sound.snapshot.name in refused
    assert max(left.files, key=lambda name: (name.startswith("log"), int(name.split(".")[1], 16))) in refused


def test_import_leaves_zookeepers_files_unchanged(left: Left, tmp_path: Path) -> None:
    """The operator can still return to ZooKeeper."""
    copy = tmp_path / "copy"
    shutil.copytree(left.directory, copy)
    before = {path: path.read_bytes() for path in copy.glob("version-2/*")}

    moved(copy, tmp_path / "data")

    assert {path: path.read_bytes() for path in copy.glob("version-2/*")} == before
