"""The memory of an idle server: what it imports, and the command that measures it."""

import subprocess
import sys

import pytest
from click.testing import CliRunner

from tests.bench.production import main


def test_server_imports_no_library_that_it_may_not_need() -> None:
    program = "import sys, coord.cli; coord.cli.main.get_command(None, 'serve'); print(*sys.modules)"

    modules = set(subprocess.check_output([sys.executable, "-c", program], text=True).split())

    assert not modules & {"anyio", "asyncio", "coord_client", "rich", "h11", "tomli", "lzma", "difflib", "email"}


@pytest.mark.slow
def test_command_prints_all_figures() -> None:
    result = CliRunner().invoke(main, ["--rounds=1", "--duration=1", "--scrapes=2"], catch_exceptions=False)

    assert result.output.count("| ≤ ") + result.output.count("| ≥ ") == 5
