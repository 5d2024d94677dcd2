"""Frames: lines of styled text. rich prints them in the terminal's colours, and saves them as SVG.

`coord top` does not use rich's tables, because they measure every cell several times, although `layout` already knows
the widths.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import zip_longest
from typing import Final

from rich.cells import cell_len, set_cell_size
from rich.console import Console, ConsoleOptions, RenderResult
from rich.segment import Segment

from coord.cli.common.shortening import shortened
from coord_protocol.printable import printable

Piece = tuple[str, str]
"""Text and its rich style; "" for no style."""

Line = Sequence[Piece]


DOT: Final = "·"
FAILS: Final = "✗"
IN_TROUBLE: Final = "!"
LEADS_MARK: Final = "★"
SPARK_BARS: Final = "▁▂▃▄▅▆▇█"
"""Characters of a sparkline, from the lowest value to the highest."""
RULE: Final = "─"
SELECTED: Final = "▶"

CONTEXT: Final = 2  # characters that a shortened name keeps before the place at which it differs from similar names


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


def shortened_apart(names: Iterable[str], width: int) -> dict[str, str]:
    """Return a shortened form of each name. Different names stay different: by their first difference, or by a number.

    >>> list(shortened_apart(["/customers/acme/invoice-lock", "/customers/zeta/invoice-lock"], 18).values())
    ['/cu…s/acme/i…-lock', '/cu…s/zeta/i…-lock']
    """
    short = {name: shortened(name, width, is_name=True) for name in names}
    for alike in _alike(short):
        difference = next(place for place, letters in enumerate(zip_longest(*alike)) if len(set(letters)) > 1)
        start = max(difference - CONTEXT, 0)
        head = shortened(alike[0][:start], width // 4)
        for name in alike:
            short[name] = head + shortened(name[start:], width - cell_len(head), is_name=True)
    for number, name in enumerate((name for alike in _alike(short) for name in alike), 1):
        short[name] = f"{shortened(name, width - len(f'#{number}'), is_name=True)}#{number}"
    return short


def _alike(short: Mapping[str, str]) -> list[list[str]]:
    """Return each group of names that have the same shortened form."""
    groups = defaultdict(list)
    for name in sorted(short):
        groups[short[name]].append(name)
    return [group for group in groups.values() if len(group) > 1]


def fitted(text: str, width: int, *, to_right: bool = False) -> str:
    """Cut or pad the text to exactly `width` cells."""
    text = shortened(text, width)
    blanks = " " * (width - cell_len(text))
    return blanks + text if to_right else text + blanks


def joined(left: Line, right: Line, width: int) -> Line:
    """Place both parts at the ends of one line. If there is not enough room, `left` is cropped."""
    room = width - sum(cell_len(text) for text, _ in right)
    left = cropped(left, max(room - 1, 0))
    return [*left, (" " * (room - sum(cell_len(text) for text, _ in left)), ""), *right]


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
