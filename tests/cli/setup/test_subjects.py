"""A restore admits no certificate that `coord app` has revoked since the backup."""

import shutil
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from coord.backup.bootstrap import load
from coord.backup.survivors import Survivor
from coord.cli.setup.certificates import read_identity
from coord.cli.setup.hosts import HOSTS, Hosts
from coord.cli.setup.subjects import record_subject
from coord.core.state.machine import Machine
from coord.core.state.znodes.applications import find_admitted, record_of
from coord.server.storage.files import StoppedFiles
from coord_client.sync import connect
from tests.cli.setup.clusters import coord, local_hosts, serving

pytestmark = [pytest.mark.ci, pytest.mark.e2e]

NAMES = ["kept", "rekeyed", "removed", "returned", "reused"]


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A stopped cluster's folder, with a backup from before the changes for which its applications are named."""
    folder = tmp_path_factory.mktemp("subjects") / "cluster"

    def run(*commands: str) -> None:
        for command in commands:
            target = ["--folder", folder] if command.startswith("app") else ["--profile", operator]
            assert coord(*command.split(), *target).code == 0, command

    coord("init", *local_hosts(1), "--folder", folder)
    operator = folder / "operator/profile.toml"
    with serving(folder):
        run("ls / --timeout=60", *(f"app add {name}" for name in NAMES))
        shutil.copy(folder / HOSTS, folder / "outdated.toml")
        run("app rekey kept")
        for name in NAMES:
            with connect(profile=folder / "apps" / name / "profile.toml") as client:
                client.lock("/job").lease(name).acquire(ttl=3600)
        assert coord("backup", folder / "backup", "--profile", operator).code == 0

        run("app rekey rekeyed", "app rekey rekeyed", "app remove removed", "app remove returned", "app rekey returned")
        run("app remove reused", "rm -r --yes /reused", "quota clear /reused", "app add reused")
    return folder


@pytest.fixture
def folder(original: Path, tmp_path: Path) -> Path:
    return shutil.copytree(original, tmp_path / "cluster", ignore=shutil.ignore_patterns("data"))


def restore(folder: Path, *options: str | Path, data: str = "new") -> Machine:
    ended = coord("restore", folder / "backup", "--data", folder / data, *options)
    assert ended.code == 0, ended.stderr
    with closing(Survivor(StoppedFiles(str(folder / data)))) as written:
        return load(written)


def subjects_in(folder: Path, *names: str) -> dict[str, str]:
    return {name: read_identity(folder / "apps" / name / "client.pem") for name in names}


def copy_to_host(folder: Path) -> Path:
    """Return a folder that has only the list of hosts."""
    host = folder.with_name("host")
    host.mkdir(exist_ok=True)
    shutil.copy(folder / HOSTS, host)
    return host


def forget_subjects(folder: Path) -> None:
    """Make the folder look as an earlier release has left it."""
    (folder / HOSTS).write_bytes(replace(Hosts.read(folder), applications=None).encode())


@pytest.mark.parametrize("is_on_host", [False, True])
def test_restore_repeats_the_revocations(folder: Path, is_on_host: bool) -> None:
    machine = restore(folder, "--folder", copy_to_host(folder) if is_on_host else folder)

    assert find_admitted(machine.znodes) == subjects_in(folder, "kept", "rekeyed", "returned")
    assert all(record_of(name) in machine.znodes for name in NAMES), "each subtree stays protected"
    assert [lease.name for lease in machine.leases.by_owner.values()] == ["kept"]


def test_folder_without_a_list_confirms_only_unchanged_certificates(folder: Path) -> None:
    forget_subjects(folder)

    assert find_admitted(restore(folder, "--folder", folder).znodes) == subjects_in(folder, "kept")


def test_outdated_list_brings_back_no_certificate_that_the_backup_or_the_folder_has_replaced(folder: Path) -> None:
    shutil.copy(folder / "outdated.toml", folder / HOSTS)

    assert find_admitted(restore(folder, "--folder", folder).znodes) == {}
    assert "kept" not in find_admitted(restore(folder, "--folder", copy_to_host(folder), data="other").znodes)


def test_restore_that_cannot_check_the_certificates_is_refused_and_its_remedies_work(folder: Path) -> None:
    forget_subjects(folder)

    for options in [], ["--members", "1=127.0.0.1:1"], ["--folder", str(copy_to_host(folder))]:
        assert coord("restore", folder / "backup", "--data", folder / "new", *options).code == 1

    assert sorted(find_admitted(restore(folder, "--keep-certificates").znodes)) == NAMES
    assert coord("renew", "--folder", folder).code == 0
    machine = restore(folder, "--folder", copy_to_host(folder), data="other")
    assert find_admitted(machine.znodes) == subjects_in(folder, "kept")


def test_members_that_know_other_revocations_form_different_clusters(folder: Path) -> None:
    first = coord("restore", folder / "backup", "--data", folder / "first", "--folder", folder, "--json").document
    time = ["--bootstrap-time", first["bootstrap_time"]]

    same = restore(folder, "--folder", copy_to_host(folder), *time, data="same").cluster
    other = restore(folder, "--folder", folder, "--keep-certificates", *time, data="other").cluster

    assert same is not None
    assert other is not None
    assert same.id == int(first["cluster"], 16) != other.id


def test_new_member_leaves_the_list_unchanged(folder: Path) -> None:
    before = Hosts.read(folder).applications

    assert coord("init", "--id=2", "--join=127.0.0.1:1", "127.0.0.1:2000", "--folder", folder).code == 0

    assert Hosts.read(folder).applications == before


def test_missing_list_prevents_no_revocation(folder: Path) -> None:
    restore(folder, "--folder", folder, data="member-1/data")
    (folder / HOSTS).unlink()

    with serving(folder):
        assert [coord("app", command, "kept", "--folder", folder).code for command in ("rekey", "remove")] == [0, 0]


@pytest.mark.parametrize(
    "text",
    [
        '# Ask Ann first.\naliases = []\nmembers.1 = "zk1:2181"  # rack 4',
        'aliases = []\n\n[members]\n# rack 4\n1 = "zk1:2181"\n',
    ],
)
def test_list_keeps_the_lines_of_the_operator(tmp_path: Path, text: str) -> None:
    (tmp_path / HOSTS).write_text(text)

    record_subject(tmp_path, "shop", "first", replaces=None)
    record_subject(tmp_path, "shop", "second", replaces="first")

    assert text in (tmp_path / HOSTS).read_text()
    assert Hosts.read(tmp_path).applications == {"shop": ["first", "second"]}


def test_list_that_another_program_has_reformatted_is_continued(tmp_path: Path) -> None:
    (tmp_path / HOSTS).write_text('aliases = []\nmembers.1 = "zk1:2181"\n[applications]\nshop = ["first"]\n')

    record_subject(tmp_path, "shop", "second", replaces="first")

    assert Hosts.read(tmp_path).applications == {"shop": ["first", "second"]}
