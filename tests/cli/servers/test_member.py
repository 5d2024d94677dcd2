"""`coord member`: changes of the members while the cluster serves."""

import re
from pathlib import Path

import pytest
import trio

from coord.testing.local.cluster import LocalCluster, running
from tests.certificates import Authority, peer_tls_variables
from tests.cli.commands import Ended, Shell
from tests.waiting import until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(180)]


async def run(cluster: LocalCluster, *arguments: str) -> Ended:
    return await trio.to_thread.run_sync(Shell(cluster.servers).coord, "member", *arguments)


async def members(cluster: LocalCluster) -> dict[str, str]:
    """Role of each member."""
    listed = await run(cluster, "list", "--json")
    assert listed.code == 0, listed.stderr
    return {member: known["part"] for member, known in listed.document["members"].items()}


async def leader(cluster: LocalCluster) -> int:
    return int((await run(cluster, "list", "--json")).document["leader"])


@pytest.mark.slow  # `.ci/run` runs the same commands from the guide (`tests/docs/test_operations.py`)
async def test_members_are_added_moved_replaced_and_removed(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        fourth = await cluster.add()
        await cluster.start_soon(fourth)
        added = await run(cluster, "add", "4", cluster.peer_address(fourth))
        assert (added.code, added.text) == (0, "member 4 has a vote\n")
        assert await members(cluster) == dict.fromkeys("1234", "voter")

        shown = await run(cluster, "list")
        assert [line.split()[0] for line in shown.lines if line.strip()[:1].isdigit()] == ["1", "2", "3", "4"]
        assert cluster.peer_address(4) in shown.text
        assert cluster.address(4) in shown.text

        moved = await run(cluster, "move", "4", f"localhost:{cluster.peer_address(fourth).rpartition(':')[2]}")
        assert moved.code == 0, moved.stderr
        assert moved.text.startswith("stored localhost:")
        assert "warning" not in added.stderr + moved.stderr
        assert "localhost:" in (await run(cluster, "list")).text

        await cluster.kill(2)
        fifth = await cluster.add()
        await cluster.start_soon(fifth)
        replaced = await run(cluster, "replace", "2", "5", cluster.peer_address(fifth))
        assert replaced.code == 0, replaced.stderr
        assert sorted(await members(cluster)) == ["1", "3", "4", "5"]

        leads = await leader(cluster)
        removed = await run(cluster, "remove", str(leads))
        assert removed.code == 0, removed.stderr
        assert str(leads) not in await members(cluster)
        assert await leader(cluster) != leads


@pytest.mark.ci
async def test_change_that_would_do_more_than_it_says_is_refused(tmp_path: Path) -> None:
    async def ask(line: str) -> Ended:
        return await trio.to_thread.run_sync(Shell(cluster.address(1)).ask, "member", *line.split())

    async with running(tmp_path) as cluster:
        learner = cluster.peer_address(await cluster.add())
        for address in "127.0.0.1:1", learner, learner:  # a mistake, its correction, and a repetition
            assert (await ask(f"add 4 {address} --learner")).code == 0
        await cluster.start(4)
        with trio.fail_after(60):
            while not (await ask("list --json")).document["members"]["4"]["client"]:
                await trio.sleep(0.1)

        for line, remedy in [
            ("replace 4 5 127.0.0.1:1", "coord member add 5 127.0.0.1:1 --learner"),
            ("replace 2 3 127.0.0.1:1", "coord member move 3"),
            (f"replace 2 3 {cluster.peer_address(3)}", "coord member remove 2"),
            (f"replace 4 3 {cluster.peer_address(3)}", "already a voter"),
            ("add 3 127.0.0.1:1", "coord member move 3"),
            ("add 4 127.0.0.1:1", "coord member move 4"),
        ]:
            refused = await ask(f"{line} --no-wait")
            assert refused.code == 1, line
            assert remedy in refused.stderr

        assert await members(cluster) == {"1": "voter", "2": "voter", "3": "voter", "4": "learner"}
        assert (await ask(f"add 3 {cluster.peer_address(3)}")).code == 0
        assert (await ask(f"replace 2 4 {learner} --no-wait")).code == 0


@pytest.mark.slow
async def test_aborted_replacement_can_be_repeated(tmp_path: Path) -> None:
    async with running(tmp_path, options=("--member-change-timeout", "5")) as cluster:
        command = ("replace", "2", "4", cluster.peer_address(await cluster.add()), "--servers", cluster.address(1))
        assert "aborted" in (await run(cluster, *command)).stderr
        await cluster.start_soon(4)
        await until(lambda: "serves clients" in cluster.log(4).read_text())

        repeated = await run(cluster, *command)

        assert repeated.code == 0, repeated.stderr
        assert await members(cluster) == dict.fromkeys("134", "voter")


@pytest.mark.ci
async def test_leadership_is_transferred(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        leads = await leader(cluster)
        target = next(member for member in (1, 2, 3) if member != leads)
        done = await run(cluster, "transfer", str(target))
        assert (done.code, done.text) == (0, f"member {target} leads\n")
        assert await leader(cluster) == target
        again = await run(cluster, "transfer", str(target))
        assert (again.code, again.text) == (0, f"member {target} is already the leader\n")
        refused = await run(cluster, "transfer", "7")
        assert refused.code == 1
        assert "member 7 is not a voter and cannot lead; the other voters are: " in refused.stderr
        transferred = await run(cluster, "transfer")
        assert transferred.code == 0
        assert await leader(cluster) != target


@pytest.mark.slow
async def test_member_that_avoids_the_leadership_is_shown_and_gets_no_transfer(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.stop(3)
        cluster.environments[3] = {"COORD_AVOID_LEADERSHIP": "true"}
        await cluster.start(3)
        with trio.fail_after(60):
            while not (await run(cluster, "list", "--json")).document["members"]["3"]["avoids_leadership"]:
                await trio.sleep(0.5)

        assert "member 3 avoids the leadership" in (await run(cluster, "list")).text
        status = await trio.to_thread.run_sync(Shell(cluster.servers).coord, "status")
        assert "member 3 avoids the leadership" in status.text
        refused = await run(cluster, "transfer", "3")
        assert refused.code == 1
        assert "member 3 avoids the leadership" in refused.stderr
        assert (await run(cluster, "transfer")).text in ("member 1 leads\n", "member 2 leads\n")


@pytest.mark.slow
async def test_change_with_wrong_address_is_given_up(tmp_path: Path) -> None:
    """The timeout must outlast the start of the second command, also on a busy machine."""
    async with running(tmp_path, options=("--member-change-timeout", "10")) as cluster:
        begun = await run(cluster, "add", "9", "127.0.0.1:1", "--no-wait")
        assert begun.code == 0, begun.stderr
        second = await run(cluster, "remove", "1")
        assert second.code == 1
        assert "one change at a time, and adding 9" in second.stderr
        given_up = await run(cluster, "add", "9", "127.0.0.1:1")
        while "one change at a time" in given_up.stderr:
            given_up = await run(cluster, "add", "9", "127.0.0.1:1")
        assert given_up.code == 1
        assert "aborted: no link to member 9 at 127.0.0.1:1 within 10 s: Connection refused" in given_up.stderr
        assert "aborted: no link to member 9" in (await run(cluster, "list")).text
        assert await members(cluster) == dict.fromkeys("123", "voter")


@pytest.mark.ci
async def test_addition_names_the_reason_for_a_refused_link(tmp_path: Path) -> None:
    async with running(tmp_path, options=("--member-change-timeout", "3")) as cluster:
        fourth = await cluster.add()
        cluster.environments[fourth] = peer_tls_variables(Authority(tmp_path))
        await cluster.start_soon(fourth)
        await until(lambda: "serves clients" in cluster.log(fourth).read_text())

        added = await run(cluster, "add", "4", cluster.peer_address(fourth))

        assert added.code == 1
        assert re.search("^waiting: .* no link to member 4 .* only one of .* uses TLS", added.stderr, re.MULTILINE)
        assert re.search("aborted: no link to member 4 .* only one of .* uses TLS", added.stderr)


@pytest.mark.slow  # the first report comes after 10 s
async def test_dumb_terminal_gets_progress_lines(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Such a terminal cannot show the spinner."""
    monkeypatch.setenv("TERM", "dumb")
    async with running(tmp_path) as cluster:
        with Shell(cluster.servers).on_terminal("member", "add", "9", "127.0.0.1:1") as terminal:
            await trio.to_thread.run_sync(terminal.until_shown, "waiting: adding 9")


@pytest.mark.slow  # the command first tries to reconnect
async def test_command_that_loses_its_server_says_that_the_change_has_begun(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        gone = await cluster.leader() % 3 + 1

        lost = await run(cluster, "remove", str(gone), "--servers", cluster.address(gone))

        assert lost.code == 3
        assert "the change has begun" in lost.stderr
        assert str(gone) not in await members(cluster)


@pytest.mark.ci
async def test_address_at_which_nothing_listens_gets_a_warning(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        moved = await run(cluster, "move", "3", "127.0.0.1:1")
        replaced = await run(cluster, "replace", "3", "4", "127.0.0.1:2", "--no-wait")

    assert (moved.code, replaced.code) == (0, 0)
    assert "no connection to 127.0.0.1:1: Connection refused; start member 3" in moved.stderr
    assert "no connection to 127.0.0.1:2: Connection refused; start member 4" in replaced.stderr
