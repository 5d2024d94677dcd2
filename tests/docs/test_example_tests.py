"""Run the tests in `examples/` as their docstrings say: in their own folders, and in a new virtual environment."""

import re
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.docs.reader import ROOT, TESTING_GUIDE, Environment, installations, run

pytestmark = [pytest.mark.e2e, pytest.mark.needs("uv")]


@pytest.mark.parametrize(
    ("name", "summary"),
    [
        ("frameworks/pytest_asyncio_fixture.py", "1 passed"),
        pytest.param("testing/test_job_runner.py", r"\d+ failed, \d+ passed", marks=pytest.mark.slow),
        ("testing/test_replicated_bank.py", "40 passed"),
    ],
)
@pytest.mark.timeout(240)
def test_instructions_work(name: str, summary: str, install: Callable[[str], Environment], tmp_path: Path) -> None:
    shutil.copytree(ROOT / "examples", tmp_path / "examples", ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy(ROOT / "pyproject.toml", tmp_path)  # its options for pytest must not apply
    example = tmp_path / "examples" / name
    ((packages, command),) = re.findall(r"pip install (.*)\n +(pytest .*)", example.read_text())
    (installation,) = installations(TESTING_GUIDE)
    missing = [package for package in packages.split() if package not in installation.split()]

    _, output = run(command.split(), install(" ".join([installation, *missing])), example.parent, timeout=100)

    assert re.search(f"= {summary} in ", output), output  # a warning would appear in this line too
    assert all("unfenced" in failure for failure in re.findall(r"FAILED (\S+)", output))
    if example.parent.name == "testing":
        assert missing == [], "the guide to testing installs what these examples need"
