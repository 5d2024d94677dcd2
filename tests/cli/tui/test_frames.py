"""Golden tests of the screen with sample data, in common terminal sizes.

The expected frames are in `frames/`. To accept a change, delete the file and run the test. It writes the new file and
fails. Check the difference before you commit it.
"""

import io
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from rich.cells import cell_len
from rich.console import Console

from coord.admin import DeletionReason
from coord.cli.tui.frame import Frame
from coord.cli.tui.model import ClusterView, Timeline
from coord.cli.tui.screen import Page, Screen, Sort, View
from coord.cli.tui.terminal import ansi_lines
from coord.cli.tui.view import ScreenSize, view
from tests.cli.tui.keystrokes import AT_ELECTION, after
from tests.cli.tui.scene import kazoo, lease_info, model, status, tenure, with_policies

FOLDER = Path(__file__).parent / "frames"
TINY, SMALL, USUAL, WIDE = ScreenSize(40, 10), ScreenSize(60, 20), ScreenSize(80, 24), ScreenSize(170, 50)


def check(frame: Frame, name: str) -> None:
    path = FOLDER / f"{name}.txt"
    if not path.exists():
        path.write_text(frame.text + "\n", encoding="utf-8")
        raise AssertionError(f"there was no {path}: it is written now, read it")
    # Compare lines, so that pytest shows the difference.
    assert frame.text.split("\n") == path.read_text(encoding="utf-8")[:-1].split("\n")


@pytest.mark.parametrize(("size", "name"), [(SMALL, "small"), (USUAL, "usual"), (WIDE, "wide")])
def test_list(size: ScreenSize, name: str) -> None:
    check(view(model(), Screen(), size), name)


@pytest.mark.parametrize(("size", "name"), [(SMALL, "lock-small"), (USUAL, "lock-usual"), (WIDE, "lock-wide")])
def test_one_lock(size: ScreenSize, name: str) -> None:
    check(view(model(), Screen(Page(View.DETAILS, "/pool/leader"), (Page(),)), size), name)


@pytest.mark.parametrize(
    ("screen", "name"),
    [
        (Screen(shows_help=True), "help"),
        (Screen(Page(filter="pool"), is_typing=True, sort=Sort.REMAINING), "filter"),
        (Screen(Page(filter="nothing of the kind")), "no-match"),
        (Screen(Page(selected="#42"), is_paused=True, shows_all=True), "paused-with-idle"),
        (Screen(Page(View.DETAILS, "/gone"), (Page(),)), "lock-gone"),
        (Screen(Page(View.DETAILS, "#48"), (Page(),)), "lease"),
    ],
)
def test_screen_after_keys(screen: Screen, name: str) -> None:
    check(view(model(), screen, USUAL), name)


@pytest.mark.parametrize(
    ("lost", "name"),
    [
        ({3: "no answer"}, "follower-lost"),
        ({2: "no answer"}, "leader-lost"),
        ({1: "no leader", 2: "no answer", 3: "no leader"}, "all-lost"),
    ],
)
def test_lost_members(lost: dict[int, str], name: str) -> None:
    check(view(model(lost=lost), Screen(), USUAL), name)


@pytest.mark.parametrize(("size", "name"), [(SMALL, "policies-small"), (USUAL, "policies"), (WIDE, "policies-wide")])
def test_subtrees_with_a_policy(size: ScreenSize, name: str) -> None:
    """Member 3 was cut off and is back: it has writes to merge, and is not in the chain yet."""
    check(view(with_policies(model()), after("4") if size is WIDE else Screen(), size), name)


@pytest.mark.parametrize(
    ("keys", "name"),
    [("", "tiny"), ("?", "help-tiny"), ("j j j x j", "semaphore-tiny"), ("x y", "question-tiny")],
)
def test_tiny_screen(keys: str, name: str) -> None:
    check(view(model(), after(*keys.split()), TINY), name)


@pytest.mark.parametrize(("size", "suffix"), [(USUAL, ""), (WIDE, "-wide")])
@pytest.mark.parametrize(("keys", "name"), [("2 j", "events"), ("3 j j", "tree"), ("3 j j enter", "value")])
def test_other_views(keys: str, name: str, size: ScreenSize, suffix: str) -> None:
    check(view(model(), after(*keys.split()), size), name + suffix)


def test_timeline_follows_the_selection_into_the_past() -> None:
    tenures = [tenure(f"w{n}.", n, n * 60 - 7000, n * 60 - 6950, DeletionReason.RELEASED) for n in range(100, 0, -1)]
    seen = replace(model(), timeline=Timeline("/pool/leader", tenures, None, 1))

    newest, oldest = (
        view(seen, after("enter", key, start=AT_ELECTION, seen=seen), USUAL).text for key in ("home", "end")
    )

    assert ("w100." in newest, "w1." in newest) == (True, False)
    assert ("w100." in oldest, "w1." in oldest) == (False, True)


def test_details_scroll_to_the_selected_member() -> None:
    seen = model(leases=[lease_info(number, "", f"/g/{number:032x}-w{number:03}") for number in range(100)])

    assert "▶   is in  10.0.1.99 0x63" in view(seen, after("enter", "end", seen=seen), TINY).text


@pytest.mark.parametrize("name", ["\x1b[2J\x9b\r\n\u202e" * 100, "[/bold][link=x]", "名" * 1000, " " * 500 + "0x9?"])
def test_hostile_name_cannot_change_the_question(name: str) -> None:
    seen = model(leases=[lease_info(7, name, *(kazoo(f"/{name}{number}", 1) for number in range(9)))])

    for key in ("j", "enter", "x"):
        lines = view(seen, after(key, seen=seen), TINY).text.split("\n")
        assert len(lines) == TINY.height
        assert all(line.isprintable() and cell_len(line) <= TINY.width for line in lines)
    assert lines[1] == " revoke session 0x7?"
    assert lines[-2:] == ["   … and 7 more", " type yes and enter, or esc: _"]


def test_before_the_first_answer() -> None:
    check(view(ClusterView(0), Screen(), SMALL), "nothing-yet")


def test_without_height_all_lines_are_shown() -> None:
    """Used for `--once`, where the user cannot scroll."""
    many = [lease_info(number, f"w{number}", f"/services/{number:04}") for number in range(300)]

    lines = view(model(leases=many), Screen(sort=Sort.PATH), ScreenSize(80, None)).text.split("\n")

    assert sum("/services/" in line for line in lines) == 300
    assert not any("quit" in line for line in lines)


@pytest.mark.ci
def test_selected_line_is_always_visible() -> None:
    leases = [lease_info(number, f"w{number}", f"/service-{number:04}") for number in range(1000)]
    seen = model(leases=leases)

    for number in (0, 3, 499, 998, 999):
        text = view(seen, Screen(Page(selected=f"/service-{number:04}"), sort=Sort.PATH), USUAL).text
        (line,) = [line for line in text.split("\n") if line.startswith("▶")]
        assert f"/service-{number:04}" in line


@pytest.mark.ci
@pytest.mark.parametrize(
    "size", [ScreenSize(width, height) for width in (1, 20, 40, 61, 132, 300) for height in (1, 5, 12, 80)]
)
@pytest.mark.parametrize(
    "draw",
    [
        lambda size, seen: view(seen, Screen(), size),
        lambda size, seen: view(seen, Screen(Page(View.DETAILS, "/pool/leader"), (Page(),)), size),
        lambda size, seen: view(seen, Screen(shows_help=True), size),
        lambda size, seen: view(seen, after("x"), size),
        lambda size, seen: view(seen, after("2", "end"), size),
        lambda size, seen: view(seen, after("4"), size),
        lambda size, seen: view(seen, after("3", "j", "j"), size),
        lambda size, seen: view(seen, after("3", "j", "j", "v", "end"), size),
        lambda size, seen: view(seen, Screen(notice="long " * 100), size),
    ],
)
def test_frame_fills_its_size_exactly(size: ScreenSize, draw: Callable[[ScreenSize, ClusterView], Frame]) -> None:
    """One more cell would scroll the screen; one less would leave a part of the previous frame."""
    frame = draw(size, model())

    assert len(frame.lines) == size.height
    assert {sum(cell_len(text) for text, _ in line) for line in frame.lines} == {size.width}


def test_control_characters_are_not_printed() -> None:
    """Any client may write names, paths and data, and a terminal executes the escape sequences that it receives."""
    leases = [
        lease_info(1, "\x1b[2Jmallory\r\n", "/\x1b]0;owned\x07"),
        lease_info(2, "名前" * 30, "/路径/" + "长" * 40),
    ]

    for size in (USUAL, WIDE):
        frame = view(model(leases=leases), Screen(), size)
        assert all(text.isprintable() for line in frame.lines for text, _ in line)
        assert {sum(cell_len(text) for text, _ in line) for line in frame.lines} == {size.width}


def test_screen_is_readable_without_colours() -> None:
    """The text alone must show the leader, lost members and expiring leases."""
    text = view(model(lost={3: "no answer"}), Screen(), WIDE).text

    assert "★  2       leader" in text
    assert "✗  3       no answer 7.0 s" in text
    assert any(line[1] == "!" and "1.4 s" in line and "time runs low" in line for line in text.split("\n") if line)


def test_no_color_option_removes_colours() -> None:
    frame = view(model(), Screen(), USUAL)
    coloured, plain = (
        Console(file=io.StringIO(), force_terminal=True, color_system="truecolor", width=80, no_color=no_color)
        for no_color in (False, True)
    )

    assert any("\x1b[36m" in line for line in ansi_lines(frame, coloured)), "cyan"
    assert not any("\x1b[36m" in line for line in ansi_lines(frame, plain))


def test_zxids_of_a_restored_cluster_are_not_cut() -> None:
    zxid, seen = 1_885_950_000_000_123, model()
    restored = [replace(each, status=status(number, applied=zxid)) for number, each in enumerate(seen.members, 1)]

    assert view(replace(seen, members=restored), after("4"), WIDE).text.count(f"{zxid}  {zxid}") == 3
