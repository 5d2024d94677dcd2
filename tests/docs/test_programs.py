"""Run the programs in `examples/` twice in a row, with the commands in their docstrings and what the client needs."""

import re
import shlex
import signal
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest
import trio

from tests.cli.setup.clusters import coord, local_hosts, serving
from tests.docs.reader import CLIENT_GUIDE, ROOT, Environment, installations

COMMAND = re.compile(r"^ {4}(python examples/.*)$", re.MULTILINE)
OWN_ADDRESS = re.compile(r'"COORD_SERVERS|"[\w.]+:2181|connect\(\s*\\?"')
TEST_TIMEOUT = 60.0  # seconds; reached only by a program that hangs

EXPECTED = {  # output that shows that all commands of a program have worked
    # A suspended leader corrupts an account without its fencing token, but not with it.
    "fenced_sqlite.py": "without.*first wrote 110.*holds 110, of 120.*with .*first was refused.*holds 120, of 120",
    "live_config.py": "good evening.*refused.*oops.*good evening",
    "replicated_bank.py": "ann has .*refused: bob has.*ann has ",
    "service_discovery.py": "a serves.*hello from a",
    "threads_lock.py": "w1-3 number=.*w1-3 number=",
    "worker_pool.py": "w1 leads.*w1 done.*w1 done",
}


async def run(program: Path, options: list[str], environment: Environment, terminals: Path) -> None:
    """Run the commands of a program until they have printed what is expected. `terminals`: a new directory."""
    source = program.read_text()
    processes: list[trio.Process] = []
    terminals.mkdir(parents=True)
    async with trio.open_nursery() as nursery:
        for command in COMMAND.findall(source):
            arguments = [*shlex.split(command, comments=True), *options]
            terminal = terminals / str(len(processes))
            with terminal.open("wb") as output:
                start = partial(trio.run_process, arguments, stdout=output, stderr=output, cwd=ROOT, env=environment)
                processes.append(await nursery.start(start))
            while not terminal.stat().st_size and processes[-1].poll() is None:
                await trio.sleep(0.05)
        while not re.search(EXPECTED[program.name], printed(terminals), re.DOTALL):
            await trio.sleep(0.05)
        if "KeyboardInterrupt" in source or "stop_on_signals" in source:  # otherwise it ends by itself
            for process in processes:
                process.send_signal(signal.SIGINT)


def printed(terminals: Path) -> str:
    return "".join(terminal.read_text() for terminal in sorted(terminals.iterdir()))


async def run_all(options: list[str], environment: Environment, directory: Path) -> None:
    async def run_one(program: Path) -> None:
        terminals = directory / program.stem
        try:
            with trio.fail_after(TEST_TIMEOUT):
                await run(program, options, environment, terminals)
        except Exception:
            pytest.fail(f"examples/{program.name} printed:\n{printed(terminals)}")

    async with trio.open_nursery() as nursery:
        for program in (ROOT / "examples").glob("*.py"):
            nursery.start_soon(run_one, program)


@pytest.fixture
def profile(tmp_path: Path) -> Iterator[str]:
    """Path of an application's profile for a running cluster of `coord init`."""
    folder = tmp_path / "cluster"
    coord("init", *local_hosts(1), "--folder", folder)
    with serving(folder):
        (path,) = coord("app", "add", "shop", "--folder", folder, f"--timeout={TEST_TIMEOUT}").lines
        yield path


@pytest.mark.needs("uv")
@pytest.mark.e2e
async def test_programs_run_twice(server: str, install: Callable[[str], Environment], tmp_path: Path) -> None:
    environment = install(installations(CLIENT_GUIDE)[0])

    await run_all(["--servers", server], environment, tmp_path / "first")
    await run_all(["--servers", server], environment, tmp_path / "second")


@pytest.mark.needs("uv")
@pytest.mark.e2e
async def test_programs_use_a_secure_cluster(
    profile: str, install: Callable[[str], Environment], tmp_path: Path
) -> None:
    environment = install(installations(CLIENT_GUIDE)[0])

    await run_all([], environment | {"COORD_PROFILE": profile}, tmp_path)


def test_no_example_overrides_the_profile() -> None:
    """`connect` ignores COORD_PROFILE if it gets an address, so no example may have a default address of its own."""
    examples = [file for file in (ROOT / "examples").rglob("*") if file.suffix in (".py", ".ipynb")]

    assert len(examples) > len(EXPECTED)
    assert [file.name for file in examples if OWN_ADDRESS.search(file.read_text())] == []
