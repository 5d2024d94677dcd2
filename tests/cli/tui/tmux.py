"""Real terminal for tests: a detached tmux session. Tests send keys to it and read its screen."""

import os
import shlex
import subprocess
import sys
import uuid
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import trio

TEST_TIMEOUT = 30.0  # seconds; only a failing test waits that long
PROMPT = "the shell is back>"


class Terminal:
    """One shell in one tmux window."""

    def __init__(self, socket: str) -> None:
        self._socket = socket

    async def run(self, *arguments: str) -> str:
        """Run a tmux command and return its output."""
        done = await trio.run_process(["tmux", "-L", self._socket, *arguments], capture_stdout=True)
        return done.stdout.decode()

    async def press(self, *keys: str) -> None:
        """Press keys, by tmux's names: Enter, Escape, Up, C-z. Other words are typed literally."""
        await self.run("send-keys", *keys)

    async def enter(self, line: str) -> None:
        """Type a line and press Enter."""
        await self.run("send-keys", "-l", line)
        await self.press("Enter")

    async def resize(self, width: int, height: int) -> None:
        await self.run("resize-window", "-x", str(width), "-y", str(height))

    async def screen(self) -> str:
        return await self.run("capture-pane", "-p")

    async def until(self, condition: Callable[[str], bool]) -> str:
        """Wait until the condition is true, and return that screen."""
        screen = ""
        with trio.move_on_after(TEST_TIMEOUT):
            while True:
                screen = await self.screen()
                if condition(screen):
                    return screen
                await trio.sleep(0.05)
        raise AssertionError(f"waited {TEST_TIMEOUT:g} s in vain; the screen is\n{screen}")

    async def until_shown(self, *texts: str) -> str:
        return await self.until(lambda screen: all(text in screen for text in texts))

    async def until_prompt(self) -> str:
        """Wait until the shell is ready for a command: its prompt is the last text on the screen."""
        return await self.until(lambda screen: screen.rstrip().endswith(PROMPT))

    async def program(self) -> int:
        """Return the process id of the program in the shell's foreground, or of the shell itself."""
        shell = int(await self.run("display-message", "-p", "#{pane_pid}"))
        children = await trio.run_process(["ps", "-o", "pid=", "--ppid", str(shell)], capture_stdout=True, check=False)
        return int(children.stdout.split()[0]) if children.stdout.strip() else shell

    async def settings(self) -> str:
        """Return the terminal settings, in the format of `stty`."""
        device = (await self.run("display-message", "-p", "#{pane_tty}")).strip()
        return (await trio.run_process(["stty", "-a", "-F", device], capture_stdout=True)).stdout.decode()

    async def modes(self) -> tuple[bool, bool]:
        """Return whether the alternate screen is on, and whether the cursor is visible."""
        alternate, cursor = (await self.run("display-message", "-p", "#{alternate_on} #{cursor_flag}")).split()
        return alternate == "1", cursor == "1"


@asynccontextmanager
async def terminal(width: int = 100, height: int = 30, **environment: str) -> AsyncIterator[Terminal]:
    socket = f"coord-{uuid.uuid4().hex}"
    # Disable line editing, because it changes the terminal settings temporarily.
    shell = f"PS1='{PROMPT}' exec bash --norc --noprofile --noediting -i"
    env = os.environ | {"LC_ALL": "C.UTF-8", "HISTFILE": ""} | environment
    await trio.run_process(
        [*("tmux", "-L", socket, "-f", os.devnull, "new-session", "-d"), *("-x", str(width), "-y", str(height)), shell],
        env={key: value for key, value in env.items() if key not in ("TMUX", "TMUX_PANE")},
    )
    window = Terminal(socket)
    try:
        await window.until_prompt()
        yield window
    finally:
        with trio.CancelScope(shield=True):
            subprocess.run(["tmux", "-L", socket, "kill-server"], check=False)


@asynccontextmanager
async def watching(servers: str, window: Terminal, *options: str) -> AsyncIterator[Terminal]:
    await window.enter(f"{shlex.quote(sys.executable)} -m coord top --servers {servers} {' '.join(options)}")
    await window.until_shown("coord top", "leads")
    yield window
