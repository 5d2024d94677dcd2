"""`coord status`: leader, lag, and members that do not answer."""

import json
import shutil
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner
from rich.console import Console

from coord.cli.common.survey import StatusAnswer
from coord.cli.servers.status import build_table, describe_history, describe_unfinished_upgrade, status
from coord.core.status import FeatureLevelStatus, HistoryCopy, HistoryStatus, MemberStatus, Part, Role
from coord.testing.local.cluster import running
from coord.testing.local.embedded import embedded
from coord.testing.local.ports import free_ports
from coord_protocol.address import Address
from tests import statuses
from tests.cli.commands import Shell
from tests.cli.processes import coord

CLIENT_ADDRESSES = {1: "a:1", 2: "b:1", 3: ""}


def answer(
    member: int,
    *,
    role: Role = Role.FOLLOWER,
    leader: int | None = 1,
    term: int = 2,
    applied: int = 90,
    level: FeatureLevelStatus = statuses.LEADER.feature_level,
) -> StatusAnswer:
    status = replace(
        statuses.LEADER,
        member=member,
        role=role,
        leader=leader,
        term=term,
        commit_index=95,
        applied_index=applied,
        feature_level=level,
        members={
            each: MemberStatus(client=client, peer="", part=Part.VOTER) for each, client in CLIENT_ADDRESSES.items()
        },
    )
    return StatusAnswer(Address(" ab"[member], 1), status)


def rows_of(answers: list[StatusAnswer]) -> list[list[str]]:
    console = Console(width=120)
    with console.capture() as captured:
        console.print(build_table(answers))
    return [line.split() for line in captured.get().splitlines() if line.strip()][2:]


def test_reach_of_the_history_is_shown_for_each_member_only_if_they_differ() -> None:
    long = HistoryStatus(zxid=7, since_ms=1_700_000_000_000, max_bytes=2**30)
    short = replace(long, zxid=90, since_ms=1_700_086_400_000)

    def lines_for(*histories: HistoryStatus) -> list[str]:
        return describe_history([replace(statuses.LEADER, member=n, history=each) for n, each in enumerate(histories)])

    assert ["2023-11-14" in line for line in lines_for(long, replace(long, bytes=5))] == [True]
    assert ["2023-11-15" in line for line in lines_for(long, short)] == [False, True]
    assert ["asking" in line for line in lines_for(long, replace(long, copy=HistoryCopy.RUNNING))] == [False, True]
    assert lines_for() == []


@pytest.mark.ci
def test_table_lists_members_in_order_with_lag() -> None:
    """The lag is relative to the highest commit index that any server reports."""
    rows = rows_of([answer(2), answer(1, role=Role.LEADER, applied=95)])

    assert rows == [
        ["1", "a:1", "leader", "0.1.0", "1", "2", "95", "95", "0", "4", "1", "2"],
        ["2", "b:1", "follower", "0.1.0", "1", "2", "95", "90", "5", "4", "1", "2"],
    ]


def test_unfinished_upgrade_is_reported() -> None:
    """Only the leader reports it, because only the leader knows the levels of all members."""
    leader = answer(1, role=Role.LEADER, level=FeatureLevelStatus(active=1, known=3, waits_for=(2,)))
    follower = answer(2, level=FeatureLevelStatus(active=1, known=2))

    assert [row[4] for row in rows_of([leader, follower])] == ["3", "2"]
    assert (
        describe_unfinished_upgrade([follower, leader])
        == "feature level 1 is active; level 3 starts when member 2 runs this release"
    )
    assert describe_unfinished_upgrade([follower, StatusAnswer(Address("x", 9))]) == ""


def test_table_lists_silent_member_known_from_others() -> None:
    rows = rows_of([answer(1), StatusAnswer(Address("b", 1)), StatusAnswer(Address("x", 9), why_no_status="no leader")])

    assert rows[1:] == [["2", "b:1", "no", "answer"], ["?", "x:9", "no", "leader"]]


def test_server_of_another_cluster_is_no_leader(coord_address: str) -> None:
    with embedded() as other:
        ended = Shell(f"{coord_address},{other.address}").ask("status")

    assert ended.code == 1
    assert ended.text.count("leader") == 1
    assert f"{other.address}: belongs to cluster" in ended.text


@pytest.mark.ci
def test_status_says_that_a_silent_address_belongs_to_no_member(coord_address: str) -> None:
    """A profile still has the address of a member that was replaced."""
    ended = Shell(f"{coord_address},127.0.0.1:{free_ports(1)[0]}").ask("status")

    assert ended.code == 0
    assert "not a member" in ended.text
    assert "if its member was removed or replaced, delete it from --servers" in ended.text


def test_status_without_any_answer_exits_with_3() -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"

    result = CliRunner().invoke(status, ["--servers", address])

    assert result.exit_code == 3
    assert "no answer" in result.output
    assert f"{address}: no server reached" in result.output


@pytest.mark.parametrize("arguments", [("status", "--timeout=0.125"), ("--timeout=0.125", "status")])
def test_status_waits_for_a_server_as_long_as_timeout_says(arguments: tuple[str, ...]) -> None:
    ended = Shell(f"127.0.0.1:{free_ports(1)[0]}").ask(*arguments)

    assert ended.code == 3
    assert "0.125 s" in ended.text


@pytest.mark.parametrize("command", ["status", "member list", "member transfer", "top --once --interval=0.1"])
def test_survey_with_a_refused_login_exits_with_4(coord_address: str, command: str) -> None:
    assert Shell(coord_address).ask(*command.split(), "--auth=sasl:ann:wrong").code == 4


def test_status_refuses_invalid_address() -> None:
    result = CliRunner().invoke(status, ["--servers", "a:b"])

    assert result.exit_code == 2
    assert "'a:b': expected HOST:PORT" in result.output


@pytest.mark.ci
@pytest.mark.e2e
async def test_status_of_cluster_that_loses_members(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        leader = await cluster.leader()
        followers = [member for member in cluster.members if member != leader]
        async with coord("status", "--json", "--servers", cluster.address(followers[0]), directory=tmp_path) as whole:
            assert await whole.wait() == 0
        said = json.loads("\n".join(whole.printed))
        assert said["leader"] == leader
        assert sorted(server["address"] for server in said["servers"]) == cluster.servers.split(",")
        assert all(server["status"]["leader"] == leader for server in said["servers"])

        await cluster.kill(followers[0])
        async with coord("status", "--servers", cluster.address(leader), directory=tmp_path) as wounded:
            assert await wounded.wait() == 0
        assert any(line.split()[:4] == row(followers[0], cluster.address(followers[0])) for line in wounded.printed)

        await cluster.kill(leader)
        async with coord("status", "--servers", cluster.servers, directory=tmp_path) as dead:
            assert await dead.wait() == 1
        assert any(line.split()[:2] == row(followers[1], cluster.address(followers[1]))[:2] for line in dead.printed)
        assert "quorum lost: 1 of 3 members runs" in dead.printed


def row(member: int, address: str) -> list[str]:
    return [str(member), address, "no", "answer"]


@pytest.mark.ci
@pytest.mark.e2e
async def test_status_of_a_clone_does_not_show_the_original_cluster(tmp_path: Path) -> None:
    client, peer = (f"127.0.0.1:{port}" for port in free_ports(2))
    async with running(tmp_path / "original") as cluster, trio.open_nursery() as nursery:
        assert (await trio.to_thread.run_sync(Shell(cluster.address(3)).ask, "put", "--if-absent", "/a")).code == 0
        await cluster.stop(3)
        shutil.copytree(cluster.directory / "member-3", tmp_path / "clone")
        options = f"--data={tmp_path / 'clone'}", f"--client={client}", f"--peer={peer}", "--join=127.0.0.1:1"
        nursery.start_soon(partial(trio.run_process, [sys.executable, "-m", "coord", "serve", *options]))
        while "is a clone" not in (ended := await trio.to_thread.run_sync(Shell(client).ask, "status")).text:
            await trio.sleep(0.1)
        nursery.cancel_scope.cancel()

    assert ended.code == 1
    assert "coord restore" in ended.text
    assert cluster.address(1) not in ended.text
