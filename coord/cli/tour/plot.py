"""Latencies of a tour as SVG: one line per choice and place, with a logarithmic scale."""

from collections.abc import Iterator, Mapping, Sequence
from html import escape
from math import log10
from typing import Final

from coord.cli.tour.measuring import Result

WIDTH: Final = 860
LEFT: Final = 190  # pixels left of the scale
RIGHT: Final = 660  # x of the scale's right end; failed requests are named to the right of it
TOP: Final = 70
LINE: Final = 22
SHORTEST: Final = 1e-4  # seconds at the left end of the scale
DECADES: Final = 4
KINDS: Final = {"writes": "#c2410c", "reads": "#1d4ed8"}


def plot(rows: Mapping[tuple[str, str], Sequence[Result]]) -> str:
    """Return the picture. `rows`: results by choice and place, one for each delay."""
    height = TOP + LINE * len(rows) + 20
    delays = [result.delay for result in next(iter(rows.values()))]
    return document(WIDTH, height, [*_legend(delays), *_scale(height), *_lines(rows)])


def document(width: int, height: int, elements: Sequence[str]) -> str:
    """Return an SVG file with these elements on a white background."""
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" font-family="sans-serif" '
            'font-size="13">',
            f'<rect width="{width}" height="{height}" fill="white"/>',
            *elements,
            "</svg>\n",
        ]
    )


def _x(seconds: float) -> float:
    share = log10(max(seconds, SHORTEST) / SHORTEST) / DECADES
    return LEFT + min(share, 1.0) * (RIGHT - LEFT)


def label(x: float, y: float, text: str, colour: str = "black", anchor: str = "start") -> str:
    return f'<text x="{x:.0f}" y="{y + 4:.0f}" fill="{colour}" text-anchor="{anchor}">{escape(text)}</text>'


def _dot(x: float, y: float, colour: str, delay: float) -> str:
    """Return the mark of one latency: a filled dot without a link delay, and a ring with one."""
    return f'<circle cx="{x:.1f}" cy="{y}" r="5" stroke="{colour}" fill="{"white" if delay else colour}"/>'


def _legend(delays: Sequence[float]) -> Iterator[str]:
    yield label(10, 18, "Median latency")
    x = LEFT
    for delay in delays:
        for kind, colour in KINDS.items():
            yield _dot(x, 18, colour, delay)
            yield label(x + 10, 18, f"{kind}, {delay * 1000:.0f} ms link delay" if delay else kind)
            x += 190 if delay else 70


def _scale(height: int) -> Iterator[str]:
    for decade in range(DECADES + 1):
        seconds = SHORTEST * 10**decade
        x = _x(seconds)
        yield f'<line x1="{x:.0f}" x2="{x:.0f}" y1="{TOP - 14}" y2="{height - 12}" stroke="#ddd"/>'
        yield label(x, TOP - 24, f"{seconds * 1000:g} ms", "#555", "middle")


def _lines(rows: Mapping[tuple[str, str], Sequence[Result]]) -> Iterator[str]:
    named = ""
    for number, ((choice, place), results) in enumerate(rows.items()):
        y = TOP + LINE * number
        if choice != named:
            named = choice
            yield f'<line x1="10" x2="{WIDTH - 10}" y1="{y - LINE // 2}" y2="{y - LINE // 2}" stroke="#ddd"/>'
            yield label(10, y, choice)
        yield label(LEFT - 15, y, place, "#555", "end")
        failed = []
        for kind, colour in KINDS.items():
            medians = [(result.delay, getattr(result, kind).median) for result in results]
            yield from (_dot(_x(median), y, colour, delay) for delay, median in medians if median is not None)
            if any(median is None for _, median in medians):
                failed.append(kind)
        if failed:
            yield label(RIGHT + 20, y, f"{' and '.join(failed)} fail", "#b91c1c")
