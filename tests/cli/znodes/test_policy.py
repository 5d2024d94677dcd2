"""`coord policy`, with real servers."""

import json

import pytest

from coord.cli.common.exit_codes import ExitCode
from coord.testing.local.blocking import Cluster
from tests.cli.commands import Shell
from tests.waiting import wait_until

pytestmark = [pytest.mark.ci, pytest.mark.e2e]


def test_policies_are_set_listed_and_cleared(coord_address: str) -> None:
    shell = Shell(coord_address)
    shell.ask("put", "--if-absent", "/policy-test")
    assert shell.ask("policy", "set", "/policy-test", "reads=linearizable").code == 0
    assert shell.ask("policy", "set", "/policy-test/a", "reads=session").code == 0
    assert shell.ask("get", "/policy-test").code == 0

    listed = json.loads(shell.ask("policy", "list", "--json").text)
    ours = [row for row in listed if row["path"].startswith("/policy-test")]
    assert ours == [
        {"path": "/policy-test", "reads": "linearizable"},
        {"path": "/policy-test/a", "reads": "session"},
    ]
    assert "/policy-test/a reads=session" in " ".join(shell.ask("policy", "list").text.split())

    assert shell.ask("policy", "clear", "/policy-test").code == 0  # the one below it stays
    assert shell.ask("policy", "clear", "/policy-test").code == 1
    assert shell.ask("policy", "clear", "/policy-test/a").code == 0
    assert "/policy-test" not in shell.ask("policy", "list").text


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (
            ("set", "/a", "reads=strict"),
            "'reads=strict' is not a policy: use one of reads=session, ",
        ),
        (("set", "/", "reads=session"), "the root has no policy: set one for each subtree below it"),
    ],
)
def test_invalid_policy_is_explained(coord_address: str, arguments: tuple[str, ...], complaint: str) -> None:
    refused = Shell(coord_address).ask("policy", *arguments)
    assert refused.code == 2
    assert complaint in " ".join(refused.stderr.split())


def test_crdt_znodes_remain_without_their_policy(coord_address: str) -> None:
    shell = Shell(coord_address)
    assert shell.ask("policy", "set", "/names", "kind=crdt", "type=register").code == 0
    assert shell.ask("put", "--if-absent", "/names/first", "ada").code == 0
    nested = shell.ask("policy", "set", "/names/first", "kind=crdt", "type=set")
    assert "/names/first: is inside /names (kind=crdt type=register); choose a path outside it" in nested.stderr
    assert "it is inside /names (kind=crdt type=register)" in shell.ask("policy", "clear", "/names/first").stderr
    assert "first run `coord policy clear`" in shell.ask("rm", "/names/first").stderr
    written = shell.ask("put", "/names/second", "bob")
    assert (written.code, written.text, shell.ask("get", "/names/second").text) == (0, "", "bob")
    assert "its parent /names/a does not exist: give --parents" in shell.ask("put", "/names/a/b", "eve").stderr
    assert shell.ask("put", "--parents", "/names/a/b", "eve").code == 0

    assert shell.ask("policy", "clear", "/names").code == 0
    assert shell.ask("get", "/names/first").text == "ada"
    refused = shell.ask("policy", "set", "/names", "kind=crdt", "type=set")
    assert refused.code == ExitCode.NO
    assert "delete its znodes and its data first" in refused.stderr
    assert shell.ask("rm", "--recursive", "--yes", "/names").code == 0


def test_chain_znodes_remain_without_their_policy(coord_address: str) -> None:
    shell = Shell(coord_address)
    assert shell.ask("policy", "set", "/flags", "kind=chain").code == 0
    assert shell.ask("put", "--if-absent", "/flags/dark", "on").code == 0
    wait_until(lambda: "/flags kind=chain members 1; dirty 0" in " ".join(shell.ask("status").text.split()))

    assert shell.ask("policy", "clear", "/flags").code == 0

    assert shell.ask("get", "/flags/dark").text == "on"


def test_unwritten_counter_is_zero_and_negative_values_subtract(coord_address: str) -> None:
    shell = Shell(coord_address)
    assert shell.ask("policy", "set", "/totals", "kind=crdt", "type=counter").code == 0
    assert [shell.ask("get", path).text for path in ("/totals", "/totals/home")] == ["0", "0"]

    for line in ("put /totals/home -2", "put /totals/home -3 --json", "put --if-absent /totals/a -4"):
        assert shell.ask(*line.split()).code == 0

    assert [shell.ask("get", path).text for path in ("/totals/home", "/totals/a")] == ["-5", "-4"]
    assert "No such option" in shell.ask("put", "/totals/home", "-x").stderr
    assert "'--version': -2 is not in the range" in shell.ask("put", "/totals/home", "--version", "-2", "+1").stderr
    assert (
        shell.ask("get", "/totals-missing").code
        == shell.ask("put", "/totals-missing", "-2", "--if-exists").code
        == ExitCode.NO
    )


def test_paths_are_relative_to_the_root_of_the_servers(coord_address: str) -> None:
    tenant = Shell(f"{coord_address}/policy-tenant")
    assert tenant.ask("policy", "set", "/a", "reads=linearizable").code == 0

    assert json.loads(tenant.ask("policy", "list", "--json").text) == [{"path": "/a", "reads": "linearizable"}]
    assert "/policy-tenant/a" in Shell(coord_address).ask("policy", "list").text
    assert tenant.ask("policy", "clear", "/a").code == 0


@pytest.mark.needs("zookeeper")
def test_zookeeper_has_no_policies(zookeeper_address: str) -> None:
    refused = Shell(zookeeper_address).ask("policy", "set", "/a", "reads=linearizable")
    assert refused.code == ExitCode.CANNOT
    assert "it is a plain ZooKeeper" in refused.stderr


@pytest.mark.parametrize("policy", ["reads=linearizable", "kind=chain"])
def test_bench_reads_through_a_policy_and_removes_it(coord_address: str, policy: str) -> None:
    shell = Shell(coord_address)
    load = ("--mix", "get", "--sessions", "4", "--keys", "10", "--duration", "0.2", "--warmup", "0")
    measured = shell.ask("admin", "bench", "--hosts", coord_address, *load, "--policy", policy, "--json")
    assert measured.code == 0, measured.stderr
    assert json.loads(measured.text)["operations"] > 0
    assert "coord-bench" not in shell.ask("policy", "list").text


def test_one_read_has_its_own_consistency(coord_address: str) -> None:
    shell = Shell(coord_address)
    shell.ask("put", "--if-absent", "/level-test", "text")
    found = json.loads(shell.ask("get", "/level-test", "--reads", "linearizable", "--max-age", "5", "--json").text)
    assert (found["data"], found["server"]) == ("text", 1)
    assert 0 <= found["age_ms"] <= 5000
    zxid = str(found["zxid"])
    assert json.loads(shell.ask("get", "/level-test", "--at-least", zxid, "--json").text)["stat"]["czxid"] <= int(zxid)
    newer = shell.ask("get", "/level-test", "--at-least", str(1 << 60))
    assert newer.code == ExitCode.USAGE
    assert "does not belong to this cluster" in newer.stderr


def test_member_without_a_quorum_counts_and_is_removed_only_by_force(coord_cluster: Cluster) -> None:
    leader = coord_cluster.leader()
    alone = leader % 3 + 1
    majority, minority = Shell(coord_cluster.address(leader)), Shell(coord_cluster.address(alone))
    assert minority.ask("put", "--if-absent", "/visits").code == 0
    assert minority.ask("policy", "set", "/visits", "kind=crdt", "type=counter").code == 0
    coord_cluster.isolate(alone)

    refused = majority.ask("member", "remove", str(alone))
    assert refused.code == ExitCode.NO
    assert "--force" in refused.stderr
    wait_until(lambda: minority.ask("put", "/visits", "+0", "--timeout", "1").code == 0)  # it has noticed the partition
    assert minority.ask("put", "/visits", "+5").code == 0
    assert minority.ask("get", "/visits").text == "5"
    for command in ("get", "get --stat", "ls", "ls --tree"):
        assert minority.ask(*command.split(), "/visits").code == 0
        assert minority.ask(*command.split(), "/", "--timeout", "0.2").code == ExitCode.UNREACHABLE
    assert f"because member {alone} may" in majority.ask("policy", "clear", "/visits", "--timeout", "1").stderr
    assert minority.ask("put", "--if-absent", "/plain", "--timeout", "0.5").code == ExitCode.UNREACHABLE
    assert majority.ask("member", "remove", str(alone), "--force").code == 0
