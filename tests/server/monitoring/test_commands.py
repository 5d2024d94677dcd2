"""Unit tests of the HTTP commands. `test_beside_zookeeper.py` compares them with a real ZooKeeper."""

import json
from dataclasses import replace
from typing import Any

import pytest

from coord.server.monitoring.commands import Commands
from coord.server.monitoring.statistics import MAX_LISTED, NOT_SERVING
from tests.server.monitoring.example import (
    CLIENTS,
    FOLLOWER,
    LEADER,
    STANDALONE,
    WITHOUT_LEADER,
    FixedSource,
    with_clients,
)

# All commands of ZooKeeper 3.9.5 with their aliases, except those that transfer files.
ZOOKEEPER_COMMANDS = """
    configuration conf config | connection_stat_reset crst | connections cons | dirs | dump | environment env envi
    get_trace_mask gtmk | hash | initial_configuration icfg | is_read_only isro | last_snapshot lsnp | leader lead
    monitor mntr | observer_connection_stat_reset orst | observers obsr | ruok | server_stats srvr | set_trace_mask stmk
    stats stat | stat_reset srst | system_properties sysp | voting_view | watch_summary wchs | watches wchc
    watches_by_path wchp | zabstate
"""
NAMES = [name for line in ZOOKEEPER_COMMANDS.split("\n") for group in line.split("|") if (name := group.split())]


def ask(name: str, statistics: Any = FOLLOWER) -> dict[str, Any]:
    status, document = Commands(FixedSource(statistics)).answer(name)
    assert status == 200
    return document


@pytest.mark.parametrize("names", NAMES, ids=lambda names: names[0])
def test_every_name_and_alias_of_zookeeper_is_answered(names: list[str]) -> None:
    """The answer contains the command's main name. `command` and `error` come first, for users who only see the
    beginning."""
    assert names[0] in Commands(FixedSource()).names
    for name in names:
        document = ask(name)

        assert list(document)[:2] == ["command", "error"]
        assert document["command"] == names[0]
        assert document == ask(names[0])
        json.dumps(document)


def test_unknown_name_is_an_error_in_the_document() -> None:
    """The HTTP status is 200, as in ZooKeeper."""
    assert ask("bogus") == {"command": "bogus", "error": "Unknown command: bogus"}


@pytest.mark.parametrize("name", ["ruok", "stats", "watches", "stat_reset"])
def test_server_without_a_leader_is_not_ok(name: str) -> None:
    """Health checks look for an `error` of null."""
    assert ask(name, WITHOUT_LEADER) == {"command": name, "error": NOT_SERVING}


def test_zabstate_shows_an_election() -> None:
    assert ask("zabstate", WITHOUT_LEADER)["zabstate"] == "election"
    assert ask("zabstate")["zabstate"] == "broadcast"


@pytest.mark.parametrize(("name", "remedy"), [("snapshot", "coord backup"), ("rest", "coord restore")])
def test_snapshot_and_restore_are_refused(name: str, remedy: str) -> None:
    status, document = Commands(FixedSource()).answer(name)

    assert status == 501
    assert remedy in document["error"]


def test_srst_and_crst_reset_counters() -> None:
    source = FixedSource()

    Commands(source).answer("srst")
    Commands(source).answer("crst")

    assert source.resets == ["statistics", "connections"]


def test_every_member_names_the_leader() -> None:
    assert ask("leader") | {"is_leader": False, "leader_id": 2, "leader_ip": "10.0.0.2"} == ask("leader")
    assert ask("leader", LEADER)["is_leader"] is True
    assert ask("leader", STANDALONE)["error"] == "server is not initialized"


def test_voting_view_lists_voters_and_observers_the_others() -> None:
    """Only the leader knows the progress of a learner."""
    assert list(ask("voting_view")["current_config"]) == [1, 2, 3]
    assert ask("observers")["observers"] == []
    assert [each["sid"] for each in ask("observers", LEADER)["observers"]] == [4]


@pytest.mark.parametrize("name", ["connections", "stats"])
def test_tls_connections_are_listed_separately(name: str) -> None:
    plain, secure = replace(CLIENTS[0], is_secure=False), replace(CLIENTS[0], address="[::1]:7", is_secure=True)

    document = ask(name, with_clients(FOLLOWER, connections=[plain, secure]))

    assert [each["remote_socket_address"] for each in document["connections"]] == [plain.address]
    assert [each["remote_socket_address"] for each in document["secure_connections"]] == ["[::1]:7"]


@pytest.mark.parametrize("name", ["watches", "watches_by_path", "dump"])
def test_long_lists_are_truncated_and_marked(name: str) -> None:
    many = [(1, f"/{number}") for number in range(MAX_LISTED + 1)]

    assert ask(name, with_clients(FOLLOWER, watched_paths=many, ephemeral_paths=many))["truncated"] is True
    assert "truncated" not in ask(name)
