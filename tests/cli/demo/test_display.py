"""In a real terminal, `coord demo` shows its panels below its narration, and leaves only the narration behind."""

import os
import re
import shlex
import signal
import sys
from pathlib import Path

import pytest
import trio

from tests.cli.demo import narrator
from tests.cli.demo.narrator import FIRST_LINES, LONG_LINE
from tests.cli.processes import MARK, marked_processes
from tests.cli.tui.tmux import PROMPT, Terminal, terminal

pytestmark = [pytest.mark.ci, pytest.mark.e2e, pytest.mark.needs("tmux", "ps"), pytest.mark.timeout(300)]

DEMO = shlex.join([sys.executable, "-m", "coord", "demo"])
NARRATOR = shlex.join([sys.executable, narrator.__file__])
BOX_DRAWING = re.compile("[\u2500-\u257f]")
ESCAPE_SEQUENCE = re.compile(r"\x1b\[[?\d;]*[a-zA-Z]")
BOLD = "\x1b[1m"
COLOUR = re.compile(r"\x1b\[[39][0-8][m;]")


@pytest.fixture(autouse=True)
def long_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a single wait cover the whole demo on a busy machine."""
    monkeypatch.setattr("tests.cli.tui.tmux.TEST_TIMEOUT", 150.0)


async def read_transcript(window: Terminal) -> str:
    """Return the scrollback and the screen, with wrapped lines joined."""
    transcript = await window.run("capture-pane", "-p", "-J", "-S", "-")
    return "\n".join(line.rstrip() for line in transcript.splitlines())


async def assert_terminal_is_restored(window: Terminal) -> None:
    await window.until_prompt()
    transcript = await read_transcript(window)
    assert not BOX_DRAWING.search(transcript), transcript
    assert "Traceback" not in transcript
    assert await window.run("display-message", "-p", "#{cursor_flag} #{wrap_flag}") == "1 1\n"


def cut_between(text: str, start: str, end: str) -> str:
    rest = text[text.index(start) :]
    return rest[: rest.index(end)]


async def test_panels_follow_the_whole_demo_in_a_small_window(tmp_path: Path) -> None:
    recording = tmp_path / "recording"  # has every frame, unlike the screens that a slow test would see
    async with terminal(80, 24) as window:
        await window.run("pipe-pane", f"cat > {recording}")
        await window.enter(f"{DEMO}; echo exit code $?.")
        screen = await window.until(lambda screen: bool(re.search(r"exit code \d", screen)))

        assert "exit code 0." in screen
        assert cut_between(screen, "Summary", "Next, ").count("✓") == 6
        await assert_terminal_is_restored(window)
        _, *narration = cut_between(await read_transcript(window), "1. A cluster starts", "exit code 0").splitlines()
        assert [line for line in narration if len(line) > 80 and "coord top" not in line] == []

    styled_output = recording.read_text(encoding="utf-8")
    assert f"{BOLD}2. A deployment" in styled_output

    output = ESCAPE_SEQUENCE.sub("", styled_output)
    failover = cut_between(output, "kill -9 w", "after the failure")
    killed_worker = cut_between(failover, "w", ",")
    rows = re.findall(rf"✗ {killed_worker} +killed .* leader, token \d+ .*", failover)
    bar_lengths = [row.count("━") for row in rows]
    assert len(set(bar_lengths)) >= 3, failover
    assert bar_lengths[-1] < max(bar_lengths) / 2, failover
    assert len(set(re.findall(r"w\d +working +(item-\d+)", failover))) > 3, "the other workers go on"
    assert len(set(re.findall(r"Items .* (\d+) of \d+ done", failover))) > 1

    outage = cut_between(output, "kill -9 server", "has caught up")
    killed_server = cut_between(outage, "server", ",")
    lags = [int(lag) for lag in re.findall(rf"✗ {killed_server} +down +log at .* (\d+) behind", outage)]
    assert lags[-1] > lags[0]

    lease_scene = cut_between(output, "bob waits", "Summary")
    assert re.search(rf"{killed_server} +follower +log at .* up to date", lease_scene)
    assert re.search(r"/gpu/lock +held by ann +bob waits", lease_scene)
    assert re.search(r"/gpu/user +held by ann ", lease_scene)


@pytest.mark.parametrize(("variables", "has_colour"), [({}, True), ({"NO_COLOR": "1"}, False)])
async def test_colours_follow_no_color(variables: dict[str, str], has_colour: bool) -> None:
    async with terminal(80, 24, **variables) as window:
        await window.enter(DEMO)
        await window.until_shown("leader, token")
        screen = await window.run("capture-pane", "-p", "-e")
        await window.press("C-c")
        await window.until_prompt()

    assert bool(COLOUR.search(screen)) == has_colour


async def test_terminal_without_unicode_gets_ascii_marks() -> None:
    async with terminal(80, 24) as window:
        await window.enter(f"PYTHONIOENCODING=ascii {DEMO}")
        screen = await window.until(lambda screen: bool(re.search(r"\* w\d .* leader, token", screen)))
        await window.press("C-c")
        await window.until_prompt()

    assert screen.isascii()
    escapes_in_path = ascii(sys.executable).count("\\")  # the narration names the path of Python
    assert screen.count("\\") <= escapes_in_path, "a character is shown as an escape sequence"


@pytest.mark.parametrize("ending", ["Ctrl-C", "SIGTERM", "error"])
async def test_aborted_demo_leaves_only_its_narration(tmp_path: Path, ending: str) -> None:
    mark = str(tmp_path)
    async with terminal(80, 24) as window:
        await window.enter(f"TMPDIR={tmp_path} {MARK}={mark} {DEMO}")
        await window.until_shown("Servers", "leader, token", "w1 is restarted")

        if ending == "Ctrl-C":
            await window.press("C-c")
        elif ending == "SIGTERM":
            os.kill(await window.program(), signal.SIGTERM)
        else:  # the demo does not expect its worker to exit
            children = await trio.run_process(
                ["ps", "-ww", "-o", "pid,args", "--ppid", str(await window.program())], capture_stdout=True
            )
            (worker,) = re.findall(rb"(\d+) .* --name w1 ", children.stdout)
            os.kill(int(worker), signal.SIGTERM)
            await window.until_shown("a worker ended")

        await assert_terminal_is_restored(window)
        assert "A cluster starts" in await read_transcript(window)
        assert marked_processes(mark) == []
        assert list(tmp_path.iterdir()) == []


async def test_resizing_keeps_the_narration_intact(coord_address: str) -> None:
    """The window is so tall that tmux pushes no rewrapped line of the panel into the scrollback."""
    async with terminal(80, 40, COLUMNS="80", LINES="40") as window:
        await window.enter(f"{NARRATOR} {coord_address}")
        await window.until_shown("/primary")

        for width in (60, 90, 50):
            await window.resize(width, 40)
            await window.until_shown("╰" + "─" * (width - 2) + "╯")
        os.kill(await window.program(), signal.SIGUSR1)
        await window.until_shown("the end", "/primary")
        await window.press("C-c")

        await assert_terminal_is_restored(window)
        assert "\n".join([*FIRST_LINES, LONG_LINE]) in await read_transcript(window)


async def test_small_window_keeps_room_for_the_narration(coord_address: str) -> None:
    async with terminal(40, 6) as window:
        await window.enter(f"{NARRATOR} {coord_address}")
        await window.until_shown(*FIRST_LINES[-5:])

        await window.resize(60, 12)
        await window.until_shown(*FIRST_LINES[-3:], "/primary")

        await window.resize(40, 12)
        screen = await window.until_shown("╰" + "─" * 38 + "╯")
        assert screen.count("/primary") == 1

        await window.resize(40, 6)
        await window.until(lambda screen: not BOX_DRAWING.search(screen))


async def test_panel_is_hidden_from_ctrl_z_until_fg(coord_address: str) -> None:
    async with terminal() as window:
        await window.enter(f"{NARRATOR} {coord_address}")
        await window.until_shown("/primary")

        await window.press("C-z")
        await assert_terminal_is_restored(window)

        await window.enter("bg; sleep 1")  # time for several frames
        await window.until_shown("&")  # a long path can wrap the line at any character
        await assert_terminal_is_restored(window)

        await window.enter("fg")
        await window.until_shown("/primary")


async def test_narration_continues_after_the_panel_fails(coord_address: str) -> None:
    program = (
        "from coord.cli.demo import display; del display.WRAP_OFF; "
        f"import runpy; runpy.run_path({narrator.__file__!r}, run_name='__main__')"
    )
    async with terminal() as window:
        await window.enter(shlex.join([sys.executable, "-c", program, coord_address]))
        await window.until_shown("continues without its panels: NameError")

        os.kill(await window.program(), signal.SIGUSR1)

        await window.until_shown("the end")


@pytest.mark.parametrize("template", ["TERM=dumb {}", "FORCE_COLOR=1 {} | cat"])
async def test_output_is_plain_without_a_capable_terminal(coord_address: str, tmp_path: Path, template: str) -> None:
    recording = tmp_path / "recording"
    recording.touch()
    async with terminal() as window:
        await window.run("pipe-pane", f"cat > {recording}")
        await window.enter(template.format(f"{NARRATOR} {coord_address}"))
        await window.until_shown(FIRST_LINES[-1])
        await window.press("C-c")
        await window.until(lambda _: PROMPT.encode() in recording.read_bytes())

    assert b"\x1b" not in recording.read_bytes()
