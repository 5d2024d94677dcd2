"""`coord lock`, `elect` and `once` run a command. The other tests of these commands are not in the default tier."""

import pytest

from tests.cli.commands import Shell

pytestmark = pytest.mark.e2e


@pytest.mark.parametrize("command", ["lock /job", "elect /job --once", "once /job --every 1h"])
def test_command_runs_and_its_exit_code_is_returned(coord_address: str, command: str) -> None:
    ended = Shell(coord_address).coord(*command.split(), "--", "sh", "-c", "echo $COORD_LOCK_PATH; exit 7")

    assert (ended.code, ended.text) == (7, "/job\n"), ended.stderr
