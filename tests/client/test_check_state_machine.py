"""`coord_client.testing.check_state_machine`."""

import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from coord_client.recipes import Codec
from coord_client.testing import check_state_machine


@dataclass
class Pool:
    names: list[str] = field(default_factory=list)

    def apply(self, command: str) -> Any:
        match command:
            case "random":
                self.names.append(uuid4().hex)
            case "reorder":
                self.names = list(set(self.names))
            case "list":
                return {"names": list(set(self.names))}
            case "hide":
                self.hidden = 1
            case "exit":
                sys.exit()
            case "refuse":
                raise KeyError(set(self.names))
            case _:
                self.names.append(command)
        cycle: list[Any] = [self, set(self.names), object(), float("nan")]
        cycle.append(cycle)
        return cycle


NAMES = list("abcdefghijklmnop")


@pytest.mark.e2e
async def test_deterministic_machine_passes_with_any_results() -> None:
    assert check_state_machine(Pool, [*NAMES, "refuse"], hash_seeds=[1]) == Pool(NAMES)


@pytest.mark.parametrize(
    ("command", "named"),
    [
        ("random", "names"),
        ("hide", "Pool.hidden"),
        ("exit", "SystemExit"),
        pytest.param("reorder", "names.*PYTHONHASHSEED", marks=pytest.mark.e2e),
        pytest.param("list", r"result\['names'\].*PYTHONHASHSEED", marks=pytest.mark.e2e),
    ],
)
def test_mistake_is_reported_with_command_and_field(command: str, named: str) -> None:
    with pytest.raises(AssertionError, match=f"17, '{command}'.*{named}"):
        check_state_machine(Pool, [*NAMES, command, "z"], hash_seeds=[1, 2])


def test_codec_that_loses_data_is_reported() -> None:
    codec = Codec[Pool](lambda pool: "".join(pool.names).encode(), lambda data: Pool(list(data.decode())))

    with pytest.raises(AssertionError, match="2, 'c': result"):
        check_state_machine(Pool, ["ab", "c"], snapshot_codec=codec)


def test_local_function_works_only_without_processes() -> None:
    assert check_state_machine(lambda: Pool(["a"]), ["b"], hash_seeds=()) == Pool(["a", "b"])
    with pytest.raises(TypeError, match="hash_seeds"):
        check_state_machine(lambda: Pool(["a"]), ["b"])


PROGRAM = """
from __future__ import annotations
from dataclasses import dataclass
from coord_client.testing import check_state_machine

@dataclass
class Add:
    amount: int

@dataclass
class Total:
    value: int = 0

    def apply(self, command: Add) -> Add:
        self.value += command.amount
        return command

def test_total():
    assert check_state_machine(Total, [Add(2)], hash_seeds=[1]).value == 2

if {condition}:
    test_total()
"""


@pytest.mark.e2e
@pytest.mark.ci
@pytest.mark.parametrize(
    ("arguments", "condition", "code"),
    [
        ("my.app/test_total.py", "__name__ == '__main__'", 0),
        ("my.app/test_total.py", "True", 1),
        ("-m pytest", "False", 0),
        ("-m pytest --import-mode=importlib", "False", 0),
    ],
)
def test_classes_may_be_in_a_script_or_a_test(arguments: str, condition: str, code: int, tmp_path: Path) -> None:
    (tmp_path / "my.app").mkdir()
    (tmp_path / "my.app/test_total.py").write_text(PROGRAM.format(condition=condition))

    assert subprocess.run([sys.executable, *arguments.split()], cwd=tmp_path, check=False).returncode == code
