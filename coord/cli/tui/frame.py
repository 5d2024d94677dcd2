"""Frames: lines of styled text. rich prints them in the terminal's colours, and saves them as SVG.

`coord top` does not use rich's tables, because they measure every cell several times, although `layout` already knows
the widths.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from rich.cells import cell_len, set_cell_size
from rich.console import Console, ConsoleOptions, RenderResult
from rich.segment import Segment

from coord_protocol.printable import printable

Piece = tuple[str, str]
"""Text and its rich style; "" for no style."""

Line = Sequence[Piece]


CUT: Final = "…"
DOT: Final = "·"
FAILS: Final = "✗"
LEADS_MARK: Final = "★"
SPARK_BARS: Final = "▁▂▃▄▅▆▇█"
"""Characters of a sparkline, from the lowest value to the highest."""
RULE: Final = "─"
SELECTED: Final = "▶"


class Frame:
    """The contents of one screen, which rich can print."""

    def __init__(self, lines: Iterable[Line], width: int, height: int | None = None) -> None:
        """Crop the lines to `width` and `height`. If `height` is given, also pad them to fill the screen."""
        self.width = width
        self.lines = [cropped(line, width) for line in lines][:height]
        if height is not None:
            self.lines += [[]] * (height - len(self.lines))
            self.lines = [_padded(line, width) for line in self.lines]

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        for line in self.lines:
            for text, style in line:
                yield Segment(text, console.get_style(style) if style else None)
            yield Segment.line()

    @property
    def text(self) -> str:
        """Text of the frame, without styles and trailing blanks."""
        return "\n".join("".join(text for text, _ in line).rstrip() for line in self.lines)


def cropped(line: Line, width: int) -> Line:
    """Return the first `width` cells of the line."""
    room = width
    pieces: list[Piece] = []
    for written, style in line:
        text = printable(written)
        size = cell_len(text)
        if size >= room:
            pieces.append((set_cell_size(text, room), style))
            return pieces
        pieces.append((text, style))
        room -= size
    return pieces


def _padded(line: Line, width: int) -> Line:
    return [*line, (" " * (width - sum(cell_len(text) for text, _ in line)), "")]


def shortened(text: str, width: int, *, is_path: bool = False) -> str:
    """Shorten the text to at most `width` cells. A path is cut in the middle, because its end matters more.

    >>> shortened("/services/billing/leader", 16, is_path=True), shortened("nightly report", 8)
    ('/serv…ing/leader', 'nightly…')
    """
    text = printable(text)
    if cell_len(text) <= width:
        return text
    if width < 2:
        return set_cell_size(text, max(width, 0))
    if not is_path:
        return set_cell_size(text, width - 1).rstrip() + CUT
    head = (width - 1) // 3
    tail = text[-(width - 1 - head) :]
    while cell_len(tail) > width - 1 - head:
        tail = tail[1:]
    return set_cell_size(text, head).rstrip() + CUT + tail


def fitted(text: str, width: int, *, to_right: bool = False, is_path: bool = False) -> str:
    """Cut or pad the text to exactly `width` cells."""
    text = shortened(text, width, is_path=is_path)
    blanks = " " * (width - cell_len(text))
    return blanks + text if to_right else text + blanks


def joined(left: Line, right: Line, width: int) -> Line:
    """Place both parts at the ends of one line. If there is not enough room, `left` is cropped."""
    room = width - sum(cell_len(text) for text, _ in right)
    left = cropped(left, max(room - 1, 0))
    return [*left, (" " * (room - sum(cell_len(text) for text, _ in left)), ""), *right]


def bar(share: float, width: int, style: str) -> Line:
    """Return a bar for `share`, from 0 to 1. A share above 0 fills at least one cell.

    >>> "".join(text for text, _ in bar(0.31, 10, ""))
    '███░░░░░░░'
    """
    full = min(max(round(share * width), 1 if share > 0 else 0), width)
    return [("█" * full, style), ("░" * (width - full), "dim")]


def sparkline(values: Sequence[float | None], width: int) -> str:
    """Return a sparkline of the newest `width` values, with the newest at the right, and a blank for None.

    The highest value fills its cell.

    >>> sparkline([None, 0.0, 1.0, 2.0, 7.0], 6)
    '  ▁▂▃█'
    """
    newest = values[max(0, len(values) - width) :]
    highest = max((value for value in newest if value is not None), default=0.0)
    scale = (len(SPARK_BARS) - 1) / highest if highest > 0 else 0.0
    cells = [" " if value is None else SPARK_BARS[round(max(value, 0.0) * scale)] for value in newest]
    return "".join(cells).rjust(width)
