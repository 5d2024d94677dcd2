"""Run every example of the pages twice in a row, against a server that is started as README.md says.

    ```python    a whole program, run with pytest if it has tests; or lines that await, and use a `client`
    ```console   a shell command after each `$ `, then its expected output, in which `...` stands for anything
    ```sh        commands that install or start something: the other modules of this package run them

In the first run, only what the page's first `pip install` command names is installed; in the second, what the last one
names. Both see the znodes that earlier examples leave.
"""

import doctest
import re
import textwrap
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.docs.reader import (
    CLIENT_GUIDE,
    MARKDOWN,
    ROOT,
    TESTING_GUIDE,
    Environment,
    examples_in,
    installations,
    is_endless,
    run,
)

NEED_ONLY_THE_CLIENT = (
    *("connecting", "configuration", "elections", "workers", "queues", "partitions", "replicated-state"),
    *("groups", "other-recipes", "frameworks", "from-kazoo-or-redis", "locks"),
)
"""The guides whose examples run on asyncio without the server's package, and then on trio."""
PAGES = {  # and the pages that say what to install for them
    **{
        str(page.relative_to(ROOT)): "README.md"
        for page in sorted(MARKDOWN)
        if any(example.language in ("python", "console") for example in examples_in(str(page)))
        and page != ROOT / "coord/docs/guides/applications.md"  # see `tests/compatibility/apps`
        and page != ROOT / "coord/docs/index.md"  # see `test_first_examples.py`
        and page != ROOT / "coord/docs/guides/security.md"  # see `test_security.py`
        and page != ROOT / "coord/docs/tutorial.md"  # see `test_tutorial.py`
    },
    **{
        str(module.relative_to(ROOT)): CLIENT_GUIDE
        for module in sorted((ROOT / "client" / "coord_client").rglob("*.py"))
        if examples_in(str(module)) and "recipes" not in module.parts  # `test_api_reference.py` runs the recipes
    },
    **{f"coord/docs/guides/{name}.md": CLIENT_GUIDE for name in NEED_ONLY_THE_CLIENT},
    "client/README.md": CLIENT_GUIDE,
    TESTING_GUIDE: TESTING_GUIDE,
}
IN_CI_TIER = ("README.md", CLIENT_GUIDE)
"""The pages that run for each merge. All other pages run in the slow tier."""
ADDRESS = "127.0.0.1:2181"

COROUTINE = """\
import json
from importlib.util import find_spec
import anyio
from coord_client import *

async def example(client):
{body}

async def main():
    async with connect("{address}") as client:
        await example(client)

anyio.run(main, backend="trio" if find_spec("trio") else "asyncio")
"""


def program_of(text: str) -> str:
    """The program to run for a Python example."""
    try:
        compile(text, "example", "exec")
    except SyntaxError:  # it awaits outside of a coroutine
        return COROUTINE.format(address=ADDRESS, body=textwrap.indent(text, " " * 4))
    return text


def run_python(text: str, environment: Environment, directory: Path) -> list[str]:
    """Run a Python example. Returns the program with its output if it fails."""
    program = program_of(text).replace(ADDRESS, environment["COORD_SERVERS"])
    (directory / "test_example.py").write_text(program)
    command = ["pytest", "-q", "-p", "no:cacheprovider"] if "def test_" in program else ["python"]
    code, output = run([*command, "test_example.py"], environment, directory)
    return [f"{program}\n{output}"] if code else []


def run_console(text: str, environment: Environment, directory: Path) -> list[str]:
    """Run the commands of a console example. Returns those whose output is not the expected one."""
    complaints = []
    for command, expected in re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", text, re.MULTILINE):
        _, output = run(["sh", "-c", command], environment, directory)
        if not doctest.OutputChecker().check_output(expected, output, doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE):
            complaints.append(f"$ {command}\nexpected:\n{expected}\nprinted:\n{output}")
    return complaints


RUNNERS = {"python": run_python, "console": run_console}


@pytest.mark.needs("uv")
@pytest.mark.e2e
@pytest.mark.parametrize(
    "page", [page if page in IN_CI_TIER else pytest.param(page, marks=pytest.mark.slow) for page in PAGES]
)
def test_examples_run_twice(page: str, server: str, install: Callable[[str], Environment], tmp_path: Path) -> None:
    commands = installations(PAGES[page])
    complaints = [
        f"{page}:{example.line}\n{complaint}"
        for command in (commands[0], commands[-1])
        for example in examples_in(page)
        if example.language in RUNNERS and not is_endless(page, example)
        for complaint in RUNNERS[example.language](example.text, install(command) | {"COORD_SERVERS": server}, tmp_path)
    ]

    assert not complaints, "\n".join(complaints)


@pytest.mark.needs("uv")
def test_failures_are_reported(install: Callable[[str], Environment], tmp_path: Path) -> None:
    """Ensures that the test above can fail."""
    environment = install("pip install pytest") | {"COORD_SERVERS": ADDRESS}

    assert run_console("$ echo one two\none ...\n$ echo three\nfour\n", environment, tmp_path) == [
        "$ echo three\nexpected:\nfour\n\nprinted:\nthree\n"
    ]
    assert "No module named 'coord" in run_python("import coord_client\n", environment, tmp_path)[0]
    assert "1 failed" in run_python("def test_x():\n    assert False\n", environment, tmp_path)[0]
