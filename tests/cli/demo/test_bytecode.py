"""The demo uses Python's bytecode cache even if the environment disables it."""

import os
import subprocess
import sys

import pytest

PROGRAM = """
import os, sys
from coord.__main__ import main
try:
    main()
finally:
    print(sys.dont_write_bytecode, "PYTHONDONTWRITEBYTECODE" in os.environ)
"""


@pytest.mark.parametrize(("command", "is_disabled"), [("demo", False), ("get", True)])
def test_only_the_demo_enables_the_cache_for_itself_and_its_children(command: str, is_disabled: bool) -> None:
    arguments = [sys.executable, "-c", PROGRAM, command, "--help"]
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": "1"}

    output = subprocess.check_output(arguments, env=environment, text=True, timeout=60)

    assert output.splitlines()[-1] == f"{is_disabled} {is_disabled}"
