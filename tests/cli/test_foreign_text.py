"""Text from other clients, such as znode names, is shown on a terminal without control sequences taking effect."""

import os
import subprocess
import sys
from dataclasses import replace
from typing import Final

import pytest
from rich.console import Console

import coord
from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.common.tables import PlainTable
from coord.core import status
from coord_client.sync import connect
from coord_protocol.errors import ConnectionLost, NoNode
from tests import statuses
from tests.cli.commands import ON_A_TERMINAL, TEST_TIMEOUT, Shell

# U+202E reverses the direction of text. Servers refuse control characters in znode names, but not in data, nor in names
# of sessions and leases; and a server can be hostile itself.
NAME: Final = "a\u202eb [red]c [link=mailto:a@example.org]d"
SHOWN: Final = "a\\u202eb [red]c [link=mailto:a@example.org]d"
HOSTILE: Final = "[link=https://example.org]a[/link]\x1b]0;title\x07\nb"

COMMANDS: Final = """
import sys
from coord.cli import main
for arguments in sys.argv[1:]:
    try:
        main(arguments.split("|"), prog_name="coord")
    except SystemExit:
        pass
"""


@pytest.mark.ci
@pytest.mark.e2e
def test_name_is_exact_in_pipe_and_escaped_on_terminal(coord_address: str) -> None:
    shell = Shell(f"{coord_address}/cli-{os.urandom(8).hex()}")
    with connect(shell.servers, name=HOSTILE) as client:
        client.create(f"/{NAME}", make_parents=True)
        commands = ["ls", "ls|-l", "ls|--tree", f"put|--sequence|/{NAME}/x", f"get|/{NAME}/y", "session|list"]
        on_terminal = subprocess.run(
            [sys.executable, "-c", ON_A_TERMINAL, sys.executable, "-c", COMMANDS, *commands],
            env=shell.environment, input=b"", capture_output=True, timeout=TEST_TIMEOUT, check=True,
        ).stdout.decode()  # fmt: skip

    assert shell.ask("ls").lines == [NAME]
    assert shell.ask("ls", "--json").document == [NAME]
    assert on_terminal.count(SHOWN) == 5
    assert r"[link=https://example.org]a[/link]\x1b]0;title\x07\nb" in on_terminal
    assert "\u202e" not in on_terminal
    assert "\x1b]" not in on_terminal, "neither a title nor a link"


def hostile_status(leader: int | None) -> status.ServerStatus:
    """Return a status that has `HOSTILE` in each text that a command shows."""
    member = status.MemberStatus(client=HOSTILE, peer=HOSTILE, part=status.Part.VOTER, link_problem=HOSTILE)
    warnings = (status.SettingWarning(table=HOSTILE, text=HOSTILE, remedy=HOSTILE),)
    return replace(
        statuses.LEADER,
        leader=leader,
        role=status.Role.LEADER if leader else status.Role.FOLLOWER,
        version=HOSTILE,
        cluster_id=HOSTILE,
        members=dict.fromkeys((1, 2, 3), member),
        change=status.ChangeStatus(doing=HOSTILE if leader else "", failure=HOSTILE, index=1),
        events=(status.ServerEvent(id=1, at_ms=1, what=status.EventKind.ELECTION, text=HOSTILE, why=HOSTILE),),
        subtrees=(status.SubtreeStatus(path=f"/{HOSTILE}", policy=HOSTILE),),
        overloaded_locks=(status.OverloadedLock(path=f"/{HOSTILE}", timeouts=9, acquisitions=1),),
        certificates=(status.CertificateStatus(setting=HOSTILE, subject=HOSTILE, not_before_s=0, not_after_s=1),),
        setting_warnings=warnings,
        security=status.SecurityStatus(warnings=warnings),
    )


@pytest.mark.ci
@pytest.mark.e2e
@pytest.mark.parametrize("leader", [1, None])
@pytest.mark.parametrize("command", ["doctor", "status", "member list", "top --once --interval 0.1"])
def test_status_of_a_hostile_server_is_escaped_in_a_pipe_too(
    coord_address: str, monkeypatch: pytest.MonkeyPatch, command: str, leader: int | None
) -> None:
    document = status.encode_json(hostile_status(leader))
    monkeypatch.setattr("coord.core.replica.handlers.status.encode_json", lambda _: document)

    ended = Shell(coord_address).ask(*command.split())

    assert r"\x1b]0;title" in ended.text
    assert "\x1b" not in ended.text + ended.stderr


@pytest.mark.ci
@pytest.mark.e2e
def test_id_of_another_cluster_is_escaped_in_a_pipe_too(monkeypatch: pytest.MonkeyPatch) -> None:
    def encode(real: status.ServerStatus) -> str:
        return status.encode_json(replace(real, cluster_id=f"{HOSTILE}{real.members[real.member].client}"))

    monkeypatch.setattr("coord.core.replica.handlers.status.encode_json", encode)

    with coord.embedded() as one, coord.embedded() as other:
        ended = Shell(f"{one.address},{other.address}").ask("status")

    assert r"belongs to cluster [link=https://example.org]a[/link]\x1b]0;title" in ended.text


def test_error_message_is_one_printable_line() -> None:
    error = NoNode(f"/{HOSTILE}")

    assert str(error).isprintable()
    assert error.path == f"/{HOSTILE}"
    assert str(ConnectionLost(HOSTILE)).isprintable()
    assert Failure(f"two\nlines of {HOSTILE!r}\x1b", ExitCode.NO).format_message().count("\n") == 1


@pytest.mark.ci
def test_table_ignores_markup_in_cells() -> None:
    console = Console(force_terminal=True, width=120)
    table = PlainTable("name")
    table.add_row(HOSTILE)

    with console.capture() as captured:
        console.print(table)

    assert r"[link=https://example.org]a[/link]\x1b]0;title\x07\nb" in captured.get()
