"""`coord app` at a real server. `tests/docs` runs the commands of the guides."""

import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

import coord_client
from coord.admin.quotas import QuotaListing, read_quotas
from coord.cli.setup.app import DEFAULT_MAX_ZNODES
from coord.cli.setup.folder import locked
from coord.core.state.znodes.quotas import NEARLY_FULL
from coord_client import ACL, AuthFailed, NoAuth, QuotaExceeded
from coord_client._profiles.file import read_profile
from coord_client.sync import connect
from tests.bench import uncontended_locks
from tests.bench.recorded.__main__ import recorded
from tests.cli.commands import Ended, Shell
from tests.cli.setup.clusters import contents, coord, local_hosts, serving

pytestmark = [pytest.mark.ci, pytest.mark.e2e]


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    folder = tmp_path_factory.mktemp("app") / "cluster"
    coord("init", *local_hosts(1), "--folder", folder)
    with serving(folder):
        assert as_operator(folder, "ls", "/", "--timeout=60").code == 0
        yield folder


def app(folder: Path, *arguments: str) -> Ended:
    return coord("app", *arguments, "--folder", folder)


def as_operator(folder: Path, *arguments: str) -> Ended:
    return coord(*arguments, "--profile", folder / "operator/profile.toml")


def type_remedy(refusal: Ended) -> Ended:
    """Run the last command that a message names."""
    return coord(*shlex.split(refusal.stderr.split("`")[-2])[1:])


def crash_before_naming(name: str, folder: Path, *arguments: str) -> None:
    """Run `coord app`, and end its process just before a file or a folder gets this name."""
    hook = f"lambda event, args: event == 'os.rename' and os.path.basename(args[1]) == {name!r} and os._exit(9)"
    program = f"import os, sys; sys.addaudithook({hook}); from coord.__main__ import main; main()"
    command = [sys.executable, "-c", program, "app", *arguments, "--folder", str(folder)]
    assert subprocess.run(command, check=False).returncode == 9


def test_quota_applies_and_the_application_cannot_remove_it(folder: Path) -> None:
    (profile,) = app(folder, "add", "small", "--max-znodes=2").lines
    address = read_profile(profile, pytest.fail)["servers"].removesuffix("small")

    with connect(profile=Path(profile)) as client:
        client.create("/first")
        with pytest.raises(QuotaExceeded):
            client.create("/second")
    with connect(address, profile=profile) as client, pytest.raises(NoAuth):
        client.delete("/zookeeper/quota/small/zookeeper_limits")


def test_default_quota_fits_ten_seconds_of_released_locks() -> None:
    rows = dict(zip(uncontended_locks.FIGURES, recorded("uncontended_locks").rows, strict=True))
    locks_per_second = rows["rate"].medians[uncontended_locks.COORD]

    assert 10 * locks_per_second < NEARLY_FULL * DEFAULT_MAX_ZNODES


def test_doctor_names_a_full_quota_and_its_first_remedy_raises_it(folder: Path) -> None:
    (profile,) = app(folder, "add", "full", "--max-znodes=10").lines

    def findings(profile: str | Path) -> list[dict[str, str]]:
        found = coord("doctor", "--json", "--profile", profile).document["findings"]
        return [each for each in found if each["check"] == "quota" and each["message"].startswith("/full ")]

    with connect(profile=Path(profile)) as client:
        client.ensure_path("/jobs/dead")
        for _ in range(7):
            client.create("/jobs/dead/item-100-", sequence=True)
        (own,), (finding,) = findings(profile), findings(folder / "operator/profile.toml")
        assert own == finding
        assert "drop" not in finding["remedy"]
        assert (finding["verdict"], "10 of 10 znodes" in finding["message"]) == ("bad", True)
        command = finding["remedy"].split("`")[1].split()[1:]
        assert "use the operator's profile" in coord(*command, "--profile", profile).stderr

        assert as_operator(folder, *command).code == 0

        client.create("/more")
    assert findings(profile) == []


def test_long_acl_of_an_applications_root_causes_no_warning_about_its_quota(folder: Path) -> None:
    """The application's znodes do not inherit that ACL."""
    (profile,) = app(folder, "add", "crowded").lines
    entries = (f"sasl:user{number}:r" for number in range(40))
    assert as_operator(folder, "acl", "set", "/crowded", "app:crowded:cdrwa", *entries).code == 0

    changed = as_operator(folder, "quota", "set", "/crowded", "--max-znodes=1000000")

    assert (changed.code, changed.stderr) == (0, "")
    findings = coord("doctor", "--json", "--profile", profile).document["findings"]
    assert [each["verdict"] for each in findings if each["check"].startswith("quota")] == ["ok"]


def test_application_sees_only_its_own_quota(folder: Path) -> None:
    (profile,) = app(folder, "add", "mine", "--max-znodes=4").lines
    app(folder, "add", "theirs")
    address = read_profile(profile, pytest.fail)["servers"].removesuffix("mine")

    own = coord("quota", "list", "--json", "--profile", profile)

    assert [(row["path"], row["percent"]) for row in own.document] == [("/mine", 25)]
    assert not own.stderr

    async def read_from_root() -> QuotaListing:
        async with coord_client.connect(address, profile=profile) as client:
            return await read_quotas(client)

    listing = trio.run(read_from_root)
    assert ([use.path for use in listing.quotas], listing.is_filtered) == (["/mine"], True)


@pytest.mark.parametrize("name", ["", "a/b", "..", "a.pending", "Shop", "a,CN=b", "a b", "zookeeper", "x" * 41])
def test_invalid_name_is_refused(folder: Path, name: str) -> None:
    assert app(folder, "add", name).code == 2


def test_existing_subtree_quota_and_folder_are_kept(folder: Path) -> None:
    app(folder, "add", "complete")
    as_operator(folder, "put", "--if-absent", "/subtree")
    for command in "put /quota a", "quota set /quota --max-znodes=7", "rm /quota":
        assert as_operator(folder, *command.split()).code == 0
    (folder / "apps/link").symlink_to("missing")

    def state() -> object:
        commands = "ls /", "quota list", "acl get /subtree", "acl get /complete"
        return contents(folder / "apps"), [as_operator(folder, *command.split()) for command in commands]

    before = state()
    for name in "complete", "subtree", "quota", "link":
        ended = app(folder, "add", name, "--max-znodes=9")
        assert (ended.code, "already" in ended.stderr) == (1, True), name
    assert state() == before


def test_unreachable_cluster_blocks_no_second_try(folder: Path) -> None:
    assert app(folder, "add", "late", "--via", *local_hosts(1), "--timeout=0.1").code == 3

    assert app(folder, "add", "late").code == 0


def test_wait_for_a_server_is_reported_with_its_reason(folder: Path, tmp_path: Path) -> None:
    servers = read_profile(str(folder / "operator/profile.toml"), pytest.fail)["servers"]
    coord("init", servers, "--folder", tmp_path / "other")

    with Shell("").start("app", "list", "--folder", str(tmp_path / "other"), stderr=subprocess.PIPE) as command:
        assert command.stderr is not None
        line = command.stderr.readline()
        command.kill()

    assert line.startswith(b"waiting: ")
    assert b"certificate" in line


@pytest.mark.parametrize(("name", "next_name"), [("early", "early.pending"), ("committed", "committed")])
def test_add_continues_after_a_crash(folder: Path, name: str, next_name: str) -> None:
    crash_before_naming(next_name, folder, "add", name)
    assert (as_operator(folder, "get", "--stat", f"/{name}").code == 0) == (name == "committed")

    (profile,) = app(folder, "add", name).lines

    assert coord("put", "--if-absent", "/mine", "--profile", profile).code == 0


def listed(folder: Path, name: str) -> tuple[int, str] | None:
    rows = app(folder, "list", "--json").document
    return next(((row["sessions"], row["certificate"]) for row in rows if row["name"] == name), None)


def test_removed_application_loses_its_access_and_keeps_its_data(folder: Path) -> None:
    (profile,) = app(folder, "add", "removed").lines
    assert coord("put", "/kept", "data", "--profile", profile).code == 0
    old = shutil.copytree(folder / "apps/removed", folder.parent / "old") / "profile.toml"

    assert app(folder, "remove", "removed").code == 0

    assert (listed(folder, "removed"), app(folder, "remove", "removed").code) == (None, 1)
    assert coord("ls", "/", "--profile", old).code == 4
    with connect(profile=folder / "member-1/profile.toml") as stranger, pytest.raises(NoAuth):
        stranger.get("/removed/kept")
    assert app(folder, "rekey", "removed").code == 0
    assert coord("get", "/kept", "--profile", profile).text == "data"

    for command in app(folder, "remove", "removed").stderr.split("`")[1::2]:
        assert as_operator(folder, *command.replace("--recursive", "-r --yes").split()[1:]).code == 0
    assert app(folder, "add", "removed").code == 0
    assert coord("ls", "/", "--profile", old).code == 4


@pytest.mark.parametrize("command", ["add", "rekey"])
def test_new_application_cannot_read_the_past_of_its_name(folder: Path, command: str) -> None:
    name = f"reused-by-{command}"
    (profile,) = app(folder, "add", name).lines
    assert coord("put", "/card", "former", "--profile", profile).code == 0
    for step in "remove", "rekey":
        assert app(folder, step, name).code == 0
    assert "former" in coord("history", "/card", "--profile", profile).text
    app(folder, "remove", name)
    for step in f"rm -r --yes /{name}", f"quota clear /{name}", *([f"put /{name} new"] if command == "rekey" else []):
        assert as_operator(folder, *step.split()).code == 0

    assert app(folder, command, name).code == 0

    assert coord("put", "/card", "present", "--profile", profile).code == 0
    assert app(folder, "rekey", name).code == 0
    history = coord("history", "/card", "--profile", profile).text
    assert ("former" in history, "present" in history) == (False, True)
    assert "former" in as_operator(folder, "history", f"/{name}/card").text


def test_list_shows_sessions_and_a_certificate_that_the_cluster_refuses(folder: Path) -> None:
    (profile,) = app(folder, "add", "listed").lines
    certificate = folder / "apps/listed/client.pem"
    with connect(profile=profile):
        assert listed(folder, "listed") == (1, "admitted")
        assert "listed" in as_operator(folder, "session", "list").text.split()
    old = certificate.read_bytes()
    app(folder, "rekey", "listed")

    certificate.write_bytes(old)
    assert listed(folder, "listed") == (0, "refused")
    certificate.unlink()
    assert listed(folder, "listed") == (0, "missing")
    ended = app(folder, "list")
    assert ("missing" in ended.text, "coord app rekey NAME" in ended.stderr) == (True, True)


def test_unreadable_certificate_hides_no_other_application(folder: Path) -> None:
    for name in "damaged", "intact", "unopened":
        app(folder, "add", name)
    (folder / "apps/damaged/client.pem").write_text("damaged")
    (folder / "apps/unopened/client.pem").unlink()
    (folder / "apps/unopened/client.pem").mkdir()  # root opens a file with any permissions

    states = [listed(folder, name) for name in ("damaged", "intact", "unopened")]

    assert states == [(0, "unreadable"), (0, "admitted"), (0, "unreadable")]
    assert (app(folder, "rekey", "damaged").code, listed(folder, "damaged")) == (0, (0, "admitted"))
    assert (app(folder, "remove", "unopened").code, listed(folder, "unopened")) == (0, None)


def test_application_is_sent_to_the_operator_for_what_acls_hide(folder: Path) -> None:
    """The machine of a server gives an application no further rights."""
    (profile,), (neighbour,) = app(folder, "add", "curious").lines, app(folder, "add", "private").lines

    with connect(profile=neighbour, name="hidden"):
        own, all_ = coord("session", "list", "--profile", profile), as_operator(folder, "session", "list")

    assert ("use the operator's profile" in own.stderr, "machine" in own.stderr) == (True, False)
    assert ("hidden" in own.text, "hidden" in all_.text, all_.stderr) == (False, True, "")


def test_top_of_an_application_is_incomplete_only_if_its_own_subtree_hides_something(folder: Path) -> None:
    (profile,), (neighbour,) = app(folder, "add", "watched").lines, app(folder, "add", "unwatched").lines

    with connect(profile=profile) as own, connect(profile=neighbour) as other, own.lock("/a"), other.lock("/b"):
        complete = coord("top", "--json", "--profile", profile).document
        own.lock("/hidden/lock").lease("ann").acquire(ttl=60)
        own.set_acl("/hidden", [ACL(0, "world", "anyone")])
        incomplete = coord("top", "--json", "--profile", profile).document

    assert ([holding["path"] for holding in complete["holdings"]], complete["why_incomplete"]) == (["/a"], None)
    assert "ACLs hide" in incomplete["why_incomplete"]


def test_profile_of_another_cluster_keeps_the_default_folder_from_being_used(
    folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    app(folder, "add", "live")
    (tmp_path / "coord-cluster").symlink_to(folder)
    monkeypatch.chdir(tmp_path)

    ended = Shell("").ask("app", "remove", "live", COORD_PROFILE="trial/operator/profile.toml")

    assert (ended.code, listed(folder, "live")) == (2, (0, "admitted"))
    assert Shell("").ask("app", "list", COORD_PROFILE=str(folder / "operator/profile.toml")).code == 0


def test_profile_before_the_command_keeps_the_default_folder_from_being_used(
    folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    app(folder, "add", "aliased")
    (tmp_path / "coord-cluster").symlink_to(folder)
    monkeypatch.chdir(tmp_path)

    ended = Shell("").ask("--profile", "trial", "app", "remove", "aliased")

    assert (ended.code, listed(folder, "aliased")) == (2, (0, "admitted"))
    assert Shell("").ask("--profile=trial", "app", "list").code == 2
    assert Shell("").ask("--profile=trial", "app", "list", "--folder", str(folder)).code == 0
    assert Shell("").ask(f"--profile={folder}/operator/profile.toml", "app", "list", COORD_PROFILE="trial").code == 0


def test_other_servers_before_the_command_keep_the_default_folder_from_being_used(
    folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    app(folder, "add", "addressed")
    own_servers = read_profile(str(folder / "operator/profile.toml"), pytest.fail)["servers"]
    (tmp_path / "coord-cluster").symlink_to(folder)
    monkeypatch.chdir(tmp_path)

    ended = Shell("").ask("--servers", "trial:2181", "app", "remove", "addressed")

    assert ended.code == 2
    assert listed(folder, "addressed") == (0, "admitted")
    assert Shell("").ask("--hosts=trial", "app", "list").code == 2
    assert Shell("").ask("--servers=trial", "app", "list", "--folder", str(folder)).code == 0
    assert Shell("").ask(f"--servers={own_servers}/addressed", "app", "list").code == 0


def test_other_servers_in_the_environment_keep_the_default_folder_from_being_used(
    folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    app(folder, "add", "staged")
    profile = str(folder / "operator/profile.toml")
    own_servers = read_profile(profile, pytest.fail)["servers"]
    (tmp_path / "coord-cluster").symlink_to(folder)
    monkeypatch.chdir(tmp_path)
    staging = Shell("staging:2181")

    ended = staging.ask("app", "remove", "staged")

    assert ended.code == 2
    assert listed(folder, "staged") == (0, "admitted")
    assert staging.ask("app", "list", "--folder", str(folder)).code == 0
    assert staging.ask("app", "list", "--via", own_servers).code == 0
    assert staging.ask("--profile", profile, "app", "list").code == 0
    assert Shell(own_servers).ask("app", "list").code == 0


def test_application_reads_what_the_operator_writes_and_no_other_client_does(folder: Path) -> None:
    (profile,), (neighbour,) = app(folder, "add", "reader").lines, app(folder, "add", "neighbour").lines
    address = read_profile(profile, pytest.fail)["servers"].removesuffix("/reader")

    assert as_operator(folder, "put", "/reader/config", "value").code == 0

    assert coord("get", "/config", "--profile", profile).text == "value"
    assert coord("acl", "set", "/", "world:anyone:cdrwa", "--profile", profile).code == 0
    findings = as_operator(folder, "doctor", "--json").document["findings"]
    assert not [each for each in findings if "ACL" in each["check"] and "/reader" in each["message"]]
    for other in neighbour, folder / "member-1/profile.toml":
        assert coord("get", "/reader/config", "--profile", other, "--servers", f"{address}/").code == 4


def test_application_is_no_operator_on_the_machine_of_the_server(folder: Path) -> None:
    (profile,) = app(folder, "add", "local").lines

    refused = coord("admin", "snapshot", "--profile", profile)

    assert (refused.code, "use the operator's profile" in refused.stderr) == (4, True)
    assert coord("admin", "snapshot", "--profile", folder / "member-1/profile.toml").code == 0


def test_incident_ends_with_the_data_restored_and_the_intruder_outside(folder: Path) -> None:
    """The application keeps its client during the whole incident, and reads its folder in place."""
    (profile,) = app(folder, "add", "shop").lines
    leaked = shutil.copytree(folder / "apps/shop", folder.parent / "leaked") / "profile.toml"
    with connect(profile=profile) as shop, connect(profile=leaked) as intruder:
        good = shop.put("/database", b"postgres://shop").mzxid
        records = as_operator(folder, "export", "/zookeeper/apps").text
        intruder.put("/database", b"postgres://intruder")
        intruder.create("/held", ephemeral=True)
        intruder.set_acl("/database", [ACL(0, "world", "anyone")])
        intruder.set_acl("/", [ACL(31, "world", "anyone")])

        crash_before_naming("client.pem", folder, "rekey", "shop")
        assert app(folder, "rekey", "shop").lines == [profile]
        assert as_operator(folder, "ls", "/shop").lines == ["database"]
        for document, code in (as_operator(folder, "export", "/shop", "--at", str(good)).text, 0), (records, 2):
            (file := folder.parent / "document.json").write_text(document)
            assert as_operator(folder, "import", str(file), "--prune", "--reset-acls").code == code

        assert shop.get("/database")[0] == b"postgres://shop"
        shop.put("/order", b"next")
        with pytest.raises(AuthFailed, match="the certificate was replaced"), connect(profile=leaked):
            pass
        assert listed(folder, "shop") == (1, "admitted")
    assert "was replaced or removed" in (folder.parent / "member-1.log").read_text()


def test_deletion_and_import_repair_what_an_import_alone_does_not_notice(folder: Path) -> None:
    (profile,) = app(folder, "add", "deep").lines
    with connect(profile=profile) as intruder:
        good = intruder.put("/database", b"postgres://shop").mzxid
        intruder.delete("/database")
        intruder.create("/database", b"postgres://shop", container=True)
    (file := folder.parent / "good.json").write_text(as_operator(folder, "export", "/deep", "--at", str(good)).text)

    assert as_operator(folder, "rm", "--recursive", "--yes", "/deep").code == 0
    assert as_operator(folder, "import", str(file), "--prune", "--reset-acls").code == 0

    with connect(profile=profile) as deep, deep.lock("/report"):
        assert deep.get("/database")[0] == b"postgres://shop"


def test_rekey_accepts_no_key_that_was_in_the_leaked_folder(folder: Path) -> None:
    app(folder, "add", "again")
    crash_before_naming("client.pem", folder, "rekey", "again")
    leaked = shutil.copytree(folder / "apps/again", folder.parent / "again")
    (folder / "apps/again/profile.toml").write_text("# the intruder's servers")

    assert app(folder, "rekey", "again").code == 0

    assert (folder / "apps/again/client.pem").read_bytes() not in contents(leaked).values()
    assert "intruder" not in (folder / "apps/again/profile.toml").read_text()


def test_one_command_at_a_time_replaces_certificates(folder: Path) -> None:
    """Otherwise a renewal could write the leaked identity over the result of a rekey."""
    app(folder, "add", "busy")
    before = contents(folder / "apps")

    with locked(folder):
        for ended in app(folder, "rekey", "busy"), coord("renew", "--folder", folder):
            assert (ended.code, "another command" in ended.stderr) == (1, True)

    assert contents(folder / "apps") == before


def test_rekey_replaces_a_lost_folder_and_needs_the_subtree(folder: Path) -> None:
    app(folder, "add", "lost")
    (folder / "apps/lost").rename(folder.parent / "lost")

    (profile,) = app(folder, "rekey", "lost").lines

    assert coord("put", "--if-absent", "/mine", "--profile", profile).code == 0
    assert (app(folder, "rekey", "unknown").code, (folder / "apps/unknown").exists()) == (1, False)


def test_rekey_adopts_a_subtree_only_on_request(folder: Path) -> None:
    assert as_operator(folder, "put", "/config", "secret").code == 0

    refused = app(folder, "rekey", "config")

    assert (refused.code, "--adopt" in refused.stderr, listed(folder, "config")) == (1, True, None)
    (profile,) = type_remedy(app(folder, "add", "config")).lines
    assert coord("get", "/", "--profile", profile).text == "secret"


def test_refused_adoption_names_the_holder_and_a_remedy_that_works(folder: Path) -> None:
    with connect(profile=folder / "operator/profile.toml", name="old-worker") as client:
        client.create("/occupied")
        client.create("/occupied/held", ephemeral=True)

        refused = app(folder, "rekey", "occupied", "--adopt")

        assert refused.code == 1
        assert "old-worker" in refused.stderr
        assert "/occupied/held" in refused.stderr
        assert listed(folder, "occupied") is None

        remedy = shlex.split(refused.stderr.split("`")[-2])
        assert as_operator(folder, *remedy[1:]).code == 0
        assert app(folder, "rekey", "occupied", "--adopt").code == 0


def test_add_names_a_plain_rekey_for_an_application_whose_folder_is_lost(folder: Path) -> None:
    app(folder, "add", "mislaid")
    shutil.rmtree(folder / "apps/mislaid")

    refused = app(folder, "add", "mislaid")

    assert (refused.code, "--adopt" in refused.stderr) == (1, False)
    assert (type_remedy(refused).code, listed(folder, "mislaid")) == (0, (0, "admitted"))


def test_remedies_end_with_a_new_application_if_the_cluster_lacks_the_old_one(folder: Path) -> None:
    """The restore of a backup that is older than the application leaves only its folder."""
    app(folder, "add", "model")
    shutil.copytree(folder / "apps/model", folder / "apps/forgotten")

    refused = type_remedy(app(folder, "rekey", "forgotten"))

    assert (refused.code, type_remedy(refused).code, app(folder, "add", "forgotten").code) == (1, 0, 0)


def test_rekey_names_the_commands_for_an_application_that_the_cluster_does_not_know(folder: Path) -> None:
    """The restore of a backup from before `coord app add` leaves only the folder."""
    app(folder, "add", "earlier")
    shutil.copytree(folder / "apps/earlier", folder / "apps/later")

    refusal = app(folder, "rekey", "later")

    for command in re.findall(r"`coord (app [^`]*)`", refusal.stderr):
        assert coord(*shlex.split(command)).code == 0, command
    assert coord("put", "/state", "x", "--profile", folder / "apps/later/profile.toml").code == 0


def test_deleted_subtree_is_to_be_brought_back_from_the_history(folder: Path) -> None:
    app(folder, "add", "deleted")
    assert as_operator(folder, "rm", "/deleted").code == 0

    refusals = [app(folder, command, "deleted") for command in ("add", "rekey")]
    (folder / "apps/deleted").rename(folder.parent / "deleted")
    refusals.append(app(folder, "add", "deleted"))

    for ended in refusals:
        assert (ended.code, "`coord history /deleted --recursive`" in ended.stderr) == (1, True)
        assert "delete that folder" not in ended.stderr
