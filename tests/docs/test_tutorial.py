"""Follow the tutorial as a reader does: save its files, type its commands, and wait for the output that it shows.

```python    a file, whose name the last "Save … as `NAME`" before the block gives
```sh        commands for the first terminal; the live `coord top` runs in a second terminal
```text      lines that the commands before it print, in any order; any worker may get any item, or succeed ann as
             the leader
"""

import codecs
import os
import pty
import re
import signal
import subprocess
import termios
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from threading import Thread

import pytest

from tests.docs.reader import ROOT, Environment, examples_in, installations, mask_varying_values

PAGE = "coord/docs/tutorial.md"
STEP_TIMEOUT = 90.0  # seconds; the longest step takes about 12 on an idle machine
END_OF_STEP = "end of the step"


def mask_timing(text: str) -> str:
    """Hide what depends on timing: times, rates, the Raft election, which worker gets an item, and ann's successor."""
    text = mask_varying_values(text)
    text = re.sub(r"member \d leads", "a member leads", text)
    text = re.sub(r"(leads term <id>): .+", r"\1: <reason>", text)
    text = re.sub(r"locks/s .+ requests/s .+", "<rates>", text)
    text = re.sub(r"\b(?:ann|bob|eve) (has finished|repeats) item", r"a worker \1 item", text)
    text = re.sub(r"repeats item \d+", "repeats an item", text)
    return re.sub(r"\b(?:bob|eve) (is the leader|reports)", r"the successor \1", text)


def missing_lines(shown: str, printed: str) -> list[str]:
    """Return the lines that the page shows, and that were not printed. The width of spaces does not matter."""
    printed_lines = [line.split() for line in mask_timing(printed).splitlines()]
    return [line for line in mask_timing(shown).splitlines() if line.split() not in printed_lines]


class Terminal:
    """A process in a terminal, and all that it has printed."""

    def __init__(self, process: subprocess.Popen[bytes], device: int) -> None:
        self.process = process
        self.printed = ""
        self._device = device
        self._step_start = 0

    def read_until_closed(self) -> None:
        decoder = codecs.getincrementaldecoder("utf-8")()
        with suppress(OSError):  # Linux reports the end of a terminal as an error
            while data := os.read(self._device, 65536):
                self.printed += decoder.decode(data)

    def press(self, keys: str) -> None:
        os.write(self._device, keys.encode())

    def run(self, commands: str) -> None:
        """Type commands into a shell, and wait until they have ended."""
        self._step_start = len(self.printed)
        self.press(f"{commands}echo {END_OF_STEP}\n")
        self.expect(END_OF_STEP)

    def expect(self, shown: str) -> None:
        """Wait until the last commands, or their background jobs, have printed these lines."""
        deadline = time.monotonic() + STEP_TIMEOUT
        while missing := missing_lines(shown, self.printed[self._step_start :]):
            assert self.process.poll() is None, f"a command has failed:\n{self.printed}"
            assert time.monotonic() < deadline, f"not printed: {missing}\n{self.printed}"
            time.sleep(0.1)


@contextmanager
def terminal(command: list[str], environment: Environment) -> Iterator[Terminal]:
    """Run a command in a new terminal. At the end, kill all processes that it has started."""
    ours, theirs = pty.openpty()
    termios.tcsetwinsize(theirs, (40, 80))
    process = subprocess.Popen(
        command, stdin=theirs, stdout=theirs, stderr=theirs,
        cwd=environment["HOME"], env=environment, start_new_session=True,
    )  # fmt: skip
    os.close(theirs)
    opened = Terminal(process, ours)
    reader = Thread(target=opened.read_until_closed)
    reader.start()
    try:
        yield opened
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        reader.join()
        os.close(ours)


@pytest.mark.slow
@pytest.mark.e2e
@pytest.mark.needs("uv")
@pytest.mark.timeout(400)
def test_tutorial_prints_what_it_shows(install: Callable[[str], Environment], network: str, tmp_path: Path) -> None:
    (installation,) = installations(PAGE)
    environment = install(installation) | {"HOME": str(tmp_path), "LANG": "C.UTF-8"}
    page = (ROOT / PAGE).read_text().splitlines()

    with ExitStack() as stack:
        # As a script, the input needs no prompt, and its first failed command ends the shell.
        shell = stack.enter_context(terminal(["bash", "-e", "/dev/stdin"], environment | {"TERM": "dumb"}))
        shell.run("stty -echo\n")
        for line, language, block in examples_in(PAGE):
            text = block.replace("127.0.0.1", f"{network}.7")
            if language == "python":
                name = re.findall(r"Save .* as `(.+)`", "\n".join(page[:line]))[-1]
                (tmp_path / "coord-tutorial" / name).write_text(text)
            elif language == "text":
                shell.expect(text)
            elif text.startswith("coord top --servers"):
                top = stack.enter_context(terminal(text.split(), environment | {"TERM": "xterm"}))
            elif text.strip() != installation:
                shell.run(text)
        top.press("q")
        assert top.process.wait(STEP_TIMEOUT) == 0

    assert sorted(map(int, re.findall(r"has finished item (\d+)", shell.printed))) == list(range(1, 18))
    assert set(re.findall(r"(\w+) has finished item", shell.printed)) == {"ann", "bob", "eve"}
    before_stop, _, after_stop = shell.printed.partition("all 14 items are done")
    assert before_stop.count("is the leader") == 2, "ann, and one successor"
    assert (before_stop.count("repeats"), after_stop.count("repeats")) == (1, 0)
    assert "ann has stopped" in after_stop
    assert "Traceback" not in shell.printed
    assert "/pool/leader" in top.printed


def test_missing_line_is_found() -> None:
    assert missing_lines("eve leads\nann  works\nbob works\n", "ann works\neve leads\nbob works not\n") == ["bob works"]
    assert missing_lines("ann has finished item 3\n", "eve has finished item 3\n") == []
    assert missing_lines("ann has finished item 3\n", "ann has finished item 4\n") != []
