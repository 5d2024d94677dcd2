"""Run a scenario with a client on one server, and return the printed lines.

`zkCli.sh` and `cli_mt` print from two threads: one for answers, one for events. The order within each thread is fixed,
but not between them. So the lines are returned by thread.
"""

import os
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import trio

from coord.testing.local.processes import end, lines_of
from tests.e2e.clusters import TEST_TIMEOUT
from tests.java import SHORT_LIVED

ZKCLI: Final = "/usr/share/zookeeper/bin/zkCli.sh"
CLI_MT: Final = "/usr/lib/zookeeper/bin/cli_mt"
JARS: Final = ("", "-jute", "-recipes-lock", "-recipes-election", "-recipes-queue")
CLASSPATH: Final = ":".join(f"/usr/share/java/zookeeper{part}.jar" for part in JARS)

LAST: Final = "/last-event"
"""A znode that is created and deleted at the end. Events are delivered in order, so its event comes after all
others."""


async def zkcli(script: Path, address: str) -> list[str]:
    """Run commands with zkCli.sh.

    It does not echo commands, and an answer can have any number of lines. So each command is followed by a
    `printwatches`, whose answer is known. (For `redo` and `history`, the n-th command of a scenario has the number 2n.)
    """
    commands = decode_commands(script)
    input_lines = []
    for command in (*commands, f"create {LAST}", f"stat -w {LAST}", f"delete {LAST}"):
        input_lines += [command, "printwatches"]
    last = f"WatchedEvent state:SyncConnected type:NodeDeleted path:{LAST}"
    environment = {"CLIENT_JVMFLAGS": " ".join(SHORT_LIVED)}
    printed = await run([ZKCLI, "-server", address], input_lines, last=last, environment=environment)
    printed = [line for line in printed if line not in ("", "WATCHER::") and not line.startswith("SLF4J: ")]
    events = [line for line in printed if line.startswith("WatchedEvent ")]
    answers = iter(line for line in printed if not line.startswith("WatchedEvent "))
    account = []
    for command in commands:
        account.append(f"> {command}")
        for line in answers:
            if line.startswith("printwatches is "):
                break
            account.append(line)
    return [*account, *events[: events.index(last)]]


async def c_client(script: Path, address: str) -> list[str]:
    """Run commands with cli_mt, which does not wait for answers, but names the path in each."""
    input_lines = [*decode_commands(script), f"create {LAST}", f"get {LAST}", f"delete {LAST}"]
    printed = await run([CLI_MT, "-h", address], input_lines, "Got a new session id", f"for path {LAST}")
    # Drop lines with durations and data lengths.
    printed = [line for line in printed if not line.startswith(("time = ", " value_len = "))]
    over = next(number for number, line in enumerate(printed) if line.startswith(f"[{LAST}]"))
    from_asking = ("Creating ", "Error ", "Invalid ", "Missing ", "ttl value ", "session Id ")
    asked = [line for line in printed if line.startswith(from_asking) and LAST not in line]
    return [*asked, *(line for line in printed[:over] if not line.startswith(from_asking))]


async def java(classes: Path, program: str, address: str) -> list[str]:
    """Run a Java program. `classes`: output directory of `compile_java`."""
    printed = await run(["java", *SHORT_LIVED, "-cp", f"{classes}:{CLASSPATH}", program, address])
    return [line for line in printed if not line.startswith("SLF4J: ")]


def compile_java(sources: Sequence[Path], classes: Path) -> None:
    """Compile with Eclipse's compiler, because a JDK is ten times as large."""
    command = ["ecj", "-11", "-proc:none", "-nowarn", "-cp", CLASSPATH, "-d", str(classes), *map(str, sources)]
    subprocess.run(command, check=True, timeout=TEST_TIMEOUT)


async def node(program: Path, modules: Path, address: str) -> list[str]:
    """Run a node program. `modules`: the `node_modules` directory with its dependencies."""
    return await run(["node", str(program), address], environment={"NODE_PATH": str(modules)})


def decode_commands(script: Path) -> list[str]:
    """The lines of a script, without comments."""
    return [line for line in script.read_text().splitlines() if line and not line.startswith("#")]


async def run(
    command: Sequence[str],
    input_lines: Sequence[str] = (),
    first: str = "",
    last: str = "",
    environment: Mapping[str, str] = frozendict(),
) -> list[str]:
    """Run a command and return the lines that it prints.

    `told`: lines for its stdin, sent at once, or after it has printed `first`. After it has printed `last`, it is sent
    "quit". `environment` is added to this process's environment.
    """
    process = await trio.lowlevel.open_process(
        command,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env={**os.environ, **environment},
    )
    assert process.stdin is not None
    assert process.stdout is not None
    commands = "".join(f"{line}\n" for line in input_lines).encode()
    printed = []
    try:
        with trio.fail_after(TEST_TIMEOUT):
            if not first:
                await process.stdin.send_all(commands)
            async for line in lines_of(process.stdout):
                printed.append(line)
                if first and first in line:
                    await process.stdin.send_all(commands)
                if last and last in line:
                    await process.stdin.send_all(b"quit\n")
            assert await process.wait() == 0, "\n".join(printed)
    finally:
        await end([process])
    return printed
