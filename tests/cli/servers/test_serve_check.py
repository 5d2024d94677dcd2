"""`coord serve --check` says what a start says, and changes nothing."""

import os
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

import pytest

from coord.core.raft.ready import Persist
from coord.core.raft.types import EntryBatch, HardState, Index, MemberId, Term
from coord.server.storage.bootstrap import RESERVED_NAME
from coord.server.storage.files import RealFiles
from coord.server.storage.store import Store
from coord.testing.local.ports import free_ports
from coord_client.sync import connect
from tests.backup.building import OldCluster
from tests.certificates import Authority
from tests.cli.commands import TEST_TIMEOUT, obeying_permissions
from tests.servers import coord_command, serving, wait_while_running

pytestmark = [pytest.mark.ci, pytest.mark.e2e]


@dataclass
class Setup:
    """The files, options and variables of a server."""

    root: Path
    address: str
    resources: ExitStack
    command: list[str]
    variables: dict[str, str]

    @property
    def data(self) -> Path:
        return self.root / "data"

    def give(self, *options: str) -> None:
        self.command += options

    def configure(self, text: str) -> None:
        (self.root / "coord.toml").write_text(text)
        self.give(f"--config={self.root}/coord.toml")

    def as_member(self) -> None:
        self.give("--members=" + ",".join(f"{n}=127.0.0.1:{port}" for n, port in enumerate(free_ports(3), 1)))

    def with_single_data(self) -> None:
        Store.open(RealFiles(str(self.data)), MemberId(1), segment_bytes=4096).close()

    def with_member_data(self) -> None:
        cluster = OldCluster()
        cluster.fill(30)
        cluster.member(self.data, 1, cluster.last, snapshots=[cluster.last - 10, cluster.last - 5])

    def write(self, name: str, data: bytes, offset: int = 0) -> None:
        (path := self.data / name).parent.mkdir(parents=True, exist_ok=True)
        path.touch()
        with path.open("r+b") as file:
            file.seek(offset)
            file.write(data)

    def forbid(self, path: Path, mode: int) -> None:
        self.command = [*obeying_permissions(), *self.command]
        self.resources.callback(path.chmod, path.stat().st_mode)
        path.chmod(mode)

    def run(self, *more: str) -> subprocess.CompletedProcess[str]:
        command, variables = [*self.command, *more], os.environ | self.variables
        return subprocess.run(command, env=variables, capture_output=True, text=True, timeout=TEST_TIMEOUT, check=False)

    def check(self, *more: str) -> subprocess.CompletedProcess[str]:
        """Run the check, and fail if it has changed a file."""
        before = self._files()
        checked = self.run("--check", *more)
        assert self._files() == before
        return checked

    def _files(self) -> dict[Path, tuple[int, int, int]]:
        stats = {path: path.lstat() for path in (self.root, *self.root.rglob("*"))}
        return {path: (stat.st_ino, stat.st_size, stat.st_ctime_ns) for path, stat in stats.items()}


@pytest.fixture
def setup(tmp_path: Path) -> Iterator[Setup]:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    (root := tmp_path / "server").mkdir()
    with ExitStack() as resources:
        yield Setup(root, address, resources, coord_command(address, root), {})


def wrong_key(setup: Setup) -> None:
    authority = Authority(setup.root)
    setup.give(f"--tls-cert={authority.issue('a').cert}", f"--tls-key={authority.issue('b').key}")


def shared_ca(setup: Setup) -> None:
    authority = Authority(setup.root)
    cert_files = authority.issue("a")
    files = f"ca = '{authority.pem}'\ncert = '{cert_files.cert}'\nkey = '{cert_files.key}'\n"
    setup.configure(f"[tls]\nrequired = true\n{files}[peer_tls]\n{files}")


def used_port(setup: Setup) -> None:
    listener = setup.resources.enter_context(socket.create_server(("127.0.0.1", 0)))
    setup.give(f"--http=127.0.0.1:{listener.getsockname()[1]}")


def other_member(setup: Setup) -> None:
    setup.with_single_data()
    setup.give("--id=2")


def damaged(name: str, data: bytes, offset: int = 0) -> Callable[[Setup], None]:
    def prepare(setup: Setup) -> None:
        for _ in range(2):  # each start adds a batch to the log
            setup.with_single_data()
        setup.write(name, data, offset)

    return prepare


def read_only(name: str, mode: int) -> Callable[[Setup], None]:
    def prepare(setup: Setup) -> None:
        setup.with_single_data()
        setup.forbid(setup.data / name, mode)

    return prepare


def lost_snapshot(setup: Setup) -> None:
    setup.with_member_data()
    shutil.rmtree(setup.data / "snapshots")


def log_of_another_release(setup: Setup) -> None:
    with closing(Store.open(RealFiles(str(setup.data)), MemberId(1), segment_bytes=4096)) as store:
        store.write([Persist(1, HardState(Term(1), None), None, [EntryBatch(Index(1), 1, Term(1), b"other format")])])


def audit_log_on_missing_volume(setup: Setup) -> None:
    (link := setup.root / "audit").symlink_to("/missing/audit")
    setup.give(f"--audit-log={link}")


def audit_log_in_closed_directory(setup: Setup) -> None:
    setup.give(f"--audit-log={setup.root}/audit")
    setup.forbid(setup.root, 0o500)


def certificate_of_another_ca(setup: Setup) -> None:
    cert_files = Authority(setup.root).issue("127.0.0.1")
    setup.configure(
        f"[peer_tls]\nca = '{Authority(setup.root).pem}'\ncert = '{cert_files.cert}'\nkey = '{cert_files.key}'"
    )


BROKEN: dict[str, tuple[Callable[[Setup], object], str]] = {
    "file": (lambda setup: setup.configure("colour = 1"), "colour: no such key"),
    "option": (lambda setup: setup.give("--election=1ms"), "at least four heartbeats"),
    "variable": (lambda setup: setup.variables.update(COORD_LOG_LEVEL="loud"), "log_level = 'loud'"),
    "variable of ZooKeeper": (lambda setup: setup.variables.update(ZOO_SERVERS="a"), "does not read ZooKeeper's"),
    "passwords": (lambda setup: setup.give("--sasl-users=/missing", "--required-auth=sasl"), "/missing"),
    "optional login": (lambda setup: setup.give("--sasl-users=/missing"), "required_auth is missing"),
    "misspelled protection": (lambda setup: setup.variables.update(COORD_TLS_REQUIRE="1"), "COORD_TLS_REQUIRED"),
    "keytab": (lambda setup: setup.configure("kerberos.keytab = '/missing'\nrequired_auth = []"), "/missing"),
    "key": (wrong_key, "does not belong to tls.cert"),
    "shared CA": (shared_ca, "both trust the CA"),
    "refused certificate": (certificate_of_another_ca, "members would refuse peer_tls.cert"),
    "used port": (used_port, "stop the process that listens there"),
    "port twice": (lambda setup: setup.give(f"--http={setup.address}"), "cannot listen for HTTP"),
    "foreign address": (lambda setup: setup.give("--http=192.0.2.1:8080"), "check the host and the port"),
    "audit log without directory": (lambda setup: setup.give("--audit-log=/missing/audit"), "No such file"),
    "audit log on missing volume": (audit_log_on_missing_volume, "No such file"),
    "audit log is a directory": (lambda setup: setup.give(f"--audit-log={setup.root}"), "Is a directory"),
    "audit log in closed directory": (audit_log_in_closed_directory, "give a writable file"),
    "data is a file": (lambda setup: setup.data.touch(), "File exists"),
    "closed parent": (lambda setup: setup.forbid(setup.root, 0o500), "Permission denied"),
    "closed directory": (read_only(".", 0o500), "Permission denied"),
    "closed log": (read_only("0000000001.wal", 0o400), "Permission denied"),
    "data of ZooKeeper": (lambda setup: setup.write("version-2/log.1", b""), "holds ZooKeeper's data"),
    "unfinished migration": (lambda setup: setup.write(RESERVED_NAME, b""), "has failed or still runs"),
    "data of another member": (other_member, "belongs to member 1, not to member 2"),
    "data of a cluster": (Setup.with_member_data, "belongs to a member of a cluster"),
    "identity": (damaged("identity.json", b"?"), "is malformed"),
    "log": (damaged("0000000001.wal", b"?", 50), "damaged after it was acknowledged"),
    "log of another release": (log_of_another_release, "use the release that wrote it"),
    "snapshot": (lost_snapshot, "needs a snapshot"),
}


@pytest.mark.parametrize("case", BROKEN)
def test_check_fails_like_a_start(case: str, setup: Setup) -> None:
    prepare, words = BROKEN[case]
    prepare(setup)

    checked, started = setup.check(), setup.run()

    assert words in started.stderr.splitlines()[-1]
    assert (checked.stderr.splitlines()[-1], checked.stdout) == (started.stderr.splitlines()[-1], "")
    assert checked.returncode == started.returncode != 0


def test_start_checks_the_settings_before_it_repairs(setup: Setup, tmp_path: Path) -> None:
    """A single server's operator may try --members, which the message about the damage mentions."""
    with serving(setup.command, setup.address, tmp_path), connect(setup.address) as client:
        client.create("/served")
    setup.write("identity.json", b"?")
    before = {path: path.read_bytes() for path in setup.data.glob("*.*")}
    setup.as_member()

    started = setup.run()

    assert "has the data of a single server" in started.stderr
    assert {path: path.read_bytes() for path in setup.data.glob("*.*")} == before


def test_start_names_a_link_to_a_volume_that_is_not_mounted(setup: Setup) -> None:
    lost_snapshot(setup)
    (setup.data / "snapshots").symlink_to("/missing/snapshots")

    assert "snapshots must be a directory: if it is a symbolic link, mount" in setup.run().stderr


def expiring_certificate(setup: Setup) -> None:
    cert_files = Authority(setup.root).issue("127.0.0.1", days=5)
    cert_files.key.chmod(0o644)
    setup.give(f"--tls-cert={cert_files.cert}", f"--tls-key={cert_files.key}")


def damaged_member(setup: Setup) -> None:
    setup.with_member_data()
    setup.write(max(path.name for path in setup.data.glob("*.wal")), b"?", 50)
    setup.write("identity.json", b"?")
    setup.as_member()


def copied_directory(setup: Setup) -> None:
    setup.with_single_data()
    shutil.copytree(setup.data.rename(setup.root / "original"), setup.data, symlinks=True)


DOUBTFUL: dict[str, tuple[Callable[[Setup], object], str]] = {
    "implausible": (lambda setup: setup.give("--election=500"), "500 s is implausibly long"),
    "unsafe": (lambda setup: setup.configure("required_auth = ['ip']"), "keeps no client out"),
    "expiring certificate": (expiring_certificate, "expires in 5 days"),
    "torn write": (damaged("0000000001.wal", b"?", 1024), "was incomplete"),
    "repair": (damaged_member, "repaired"),
    "copy": (copied_directory, "is a copy"),
}


@pytest.mark.parametrize("case", DOUBTFUL)
def test_check_warns_like_a_start(case: str, setup: Setup, tmp_path: Path) -> None:
    prepare, words = DOUBTFUL[case]
    prepare(setup)

    checked = setup.check()

    assert checked.returncode == 0
    assert words in checked.stderr
    warnings = [line.partition(": ")[2].removeprefix("a start would report: ") for line in checked.stderr.splitlines()]
    log = tmp_path / "log"
    with log.open("wb") as file, subprocess.Popen(setup.command, stderr=file) as server:
        try:
            wait_while_running(lambda: all(each in log.read_text() for each in warnings), server, log)
        finally:
            server.kill()


@pytest.mark.parametrize("is_new", [True, False])
def test_check_of_a_sound_member_warns_of_nothing(setup: Setup, *, is_new: bool) -> None:
    if not is_new:
        setup.with_member_data()
    setup.as_member()

    checked = setup.check(f"--audit-log={setup.root}/audit", "--log-level=warning")

    assert (checked.returncode, checked.stderr) == (0, "")
    assert "not checked: whether the other members can be reached" in checked.stdout


def test_check_works_beside_the_running_server(setup: Setup, tmp_path: Path) -> None:
    with serving(setup.command, setup.address, tmp_path), connect(setup.address) as client:
        same, other_id = setup.run("--check"), setup.run("--check", "--id=2")
        foreign_address = setup.run("--check", "--http=192.0.2.1:8080")
        port_twice = setup.run("--check", f"--http={setup.address}")
        client.create("/served")

    assert (same.returncode, other_id.returncode, foreign_address.returncode, port_twice.returncode) == (0, 1, 1, 1)
    assert f"not checked: whether it is the running server that listens on {setup.address}" in same.stdout
    assert "the settings of a single server have passed" in same.stdout
    assert "not checked: the log, the snapshots and the stored members" in same.stdout
    assert "belongs to member 1, not to member 2" in other_id.stderr


def test_check_leaves_a_locked_directory_and_a_pipe_alone(setup: Setup) -> None:
    os.mkfifo(pipe := setup.root / "pipe")
    with closing(Store.open(RealFiles(str(setup.data)), MemberId(1), segment_bytes=4096)):
        checked = setup.check(f"--audit-log={pipe}")

    assert checked.returncode == 0
    assert f"not checked: whether the pipe {pipe} has a reader" in checked.stdout


@pytest.mark.needs("openssl")
@pytest.mark.parametrize(
    ("table", "usage", "is_refused"),
    [
        ("peer_tls", "serverAuth,clientAuth", False),
        ("peer_tls", "serverAuth", True),
        ("tls", "serverAuth", False),
        ("tls", "clientAuth", True),
    ],
)
def test_certificate_for_another_purpose_is_named(setup: Setup, table: str, usage: str, *, is_refused: bool) -> None:
    request = f"openssl req -x509 -days 30 -newkey ed25519 -nodes -subj /CN=member -addext extendedKeyUsage={usage}"
    subprocess.run([*request.split(), "-out", "cert", "-keyout", "key"], cwd=setup.root, check=True)
    setup.configure(f"[{table}]\nca = 'cert'\ncert = 'cert'\nkey = 'key'")
    setup.give("--no-tls-required")

    checked = setup.check()

    assert (checked.returncode != 0) == is_refused
    assert (f"refuse {table}.cert" in checked.stderr and "certificate purpose" in checked.stderr) == is_refused
