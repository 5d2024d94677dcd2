"""Tests of the stubs of `coord_client.sync`: up to date, and correct for a type checker."""

import subprocess
import sys
from pathlib import Path

import pytest

import coord_client.sync
from coord_client.sync import Client
from tests.client.sync.sync_stubs import PATH, Stub


@pytest.mark.needs("ci group")
def test_stubs_are_up_to_date() -> None:
    assert PATH.read_text() == Stub().text(), "run `uv run --group ci python -m tests.client.sync.sync_stubs`"


def test_declared_names_exist_at_run_time() -> None:
    """Check names and function parameters at run time."""
    for name in coord_client.sync.__all__:
        assert getattr(coord_client.sync, name) is not None
    for function in ("get", "create", "watch", "lock", "close"):
        assert callable(getattr(Client, function))
    assert coord_client.Client.get.__doc__
    assert Client.get.__doc__ == coord_client.Client.get.__doc__.replace("await ", "")
    assert Client.watch.__doc__
    assert "async with" not in Client.watch.__doc__


@pytest.mark.needs("ci group")
def test_type_checker_knows_the_types_of_results(tmp_path, pytestconfig):
    program = Path(__file__).with_name("typed_program.py")
    command = [sys.executable, "-m", "mypy", "--cache-dir", tmp_path, program]

    result = subprocess.run(command, cwd=pytestconfig.rootpath, capture_output=True, text=True, check=False)

    assert result.returncode == 0, result.stdout + result.stderr
