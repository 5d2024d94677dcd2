"""The page about the architecture agrees with the code: it has the import contract's layers, and its example works."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import tomli

from tests.docs.reader import ROOT

PAGE = (ROOT / "coord/docs/contributing/architecture.md").read_text()

COUNT_CHILDREN = """
from coord_protocol.extensions import CountChildrenRequest
from coord_protocol.requests import OpCode
from tests.chain.world import create
from tests.replica.test_crdt import crdt_world, joined
from tests.replica.world import World

for World.has_readers in (False, True):
    world = crdt_world("set")
    client = joined(world, 1)
    create(client, "/plain")
    create(client, "/plain/child")
    world.cut_off.add(client.member)
    create(client, "/m/unmerged")
    create(client, "/m/also-unmerged")
    for path in ("/plain", "/m", "/missing"):
        code, body = client.ask(OpCode.COUNT_CHILDREN, CountChildrenRequest(path))
        print(code, int.from_bytes(body))
"""


def test_table_has_the_layers_of_the_import_contract() -> None:
    contract = tomli.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"][0]
    table = PAGE.partition("## The layers")[2].partition("\n## ")[0]

    rows = [re.findall(r"`(\w+)`", cell) for cell in re.findall(r"^\| (`[^|]*) \|", table, re.MULTILINE)]
    assert rows == [layer.split(" | ") for layer in contract["layers"]]


@pytest.mark.needs("git")
def test_example_adds_a_request_type(tmp_path: Path) -> None:
    """If this fails because the lines around the change have moved on, update the example in the page."""
    for package in ("coord", "client"):
        shutil.copytree(ROOT / package, tmp_path / package, ignore=shutil.ignore_patterns("__pycache__"))
    (tmp_path / "tests").symlink_to(ROOT / "tests")
    (change,) = re.findall(r"```diff\n(.*?)```", PAGE, re.DOTALL)
    subprocess.run(["git", "apply", "-p0", "-"], input=change, text=True, cwd=tmp_path, check=True, timeout=60)

    environment = {**os.environ, "PYTHONPATH": str(tmp_path / "client")}
    command = [sys.executable, "-c", COUNT_CHILDREN]
    output = subprocess.check_output(command, text=True, cwd=tmp_path, env=environment, timeout=60)

    assert output.splitlines() == ["0 1", "0 2", "-101 0"] * 2
