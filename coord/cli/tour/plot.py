"""Latencies of a tour as SVG: one line per choice and situation, on a logarithmic scale."""

from collections.abc import Iterator, Mapping, Sequence
from html import escape
from math import log10
from typing import Final

from coord.cli.tour.measuring import ChoiceResult

WIDTH: Final = 860
LEFT: Final = 190  # pixels left of the scale
RIGHT: Final = 660  # x of the scale's right end; failed requests are named to the right of it
TOP: Final = 70
LINE: Final = 22
MIN_SECONDS: Final = 1e-4  # latency at the left end of the scale
DECADES: Final = 4
KINDS: Final = {"writes": "#c2410c", "reads": "#1d4ed8"}


def plot(rows: Mapping[tuple[str, str], Sequence[ChoiceResult]]) -> str:
    """Return the plot as SVG. `rows` has the results by choice and situation, one for each delay."""
    height = TOP + LINE * len(rows) + 20
    first_row = next(iter(rows.values()))
    delays = [result.delay for result in first_row]
    elements = [*_draw_legend(delays), *_draw_scale(height), *_draw_rows(rows)]
    return document(WIDTH, height, elements)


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


def _x_position(seconds: float) -> float:
    decades = log10(max(seconds, MIN_SECONDS) / MIN_SECONDS)
    share = decades / DECADES
    return LEFT + min(share, 1.0) * (RIGHT - LEFT)


def label(x: float, y: float, text: str, colour: str = "black", anchor: str = "start") -> str:
    return f'<text x="{x:.0f}" y="{y + 4:.0f}" fill="{colour}" text-anchor="{anchor}">{escape(text)}</text>'


def _draw_dot(x: float, y: float, colour: str, delay: float) -> str:
    """Return the mark of one latency: a filled dot without a link delay, and a ring with one."""
    fill = "white" if delay else colour
    return f'<circle cx="{x:.1f}" cy="{y}" r="5" stroke="{colour}" fill="{fill}"/>'


def _draw_legend(delays: Sequence[float]) -> Iterator[str]:
    yield label(10, 18, "Median latency")
    x = LEFT
    for delay in delays:
        for kind, colour in KINDS.items():
            yield _draw_dot(x, 18, colour, delay)
            if delay:
                yield label(x + 10, 18, f"{kind}, {delay * 1000:.0f} ms link delay")
                x += 190
            else:
                yield label(x + 10, 18, kind)
                x += 70


def _draw_scale(height: int) -> Iterator[str]:
    for decade in range(DECADES + 1):
        seconds = MIN_SECONDS * 10**decade
        x = _x_position(seconds)
        yield f'<line x1="{x:.0f}" x2="{x:.0f}" y1="{TOP - 14}" y2="{height - 12}" stroke="#ddd"/>'
        yield label(x, TOP - 24, f"{seconds * 1000:g} ms", "#555", "middle")


def _draw_rows(rows: Mapping[tuple[str, str], Sequence[ChoiceResult]]) -> Iterator[str]:
    previous_choice = None
    for number, ((choice, situation), results) in enumerate(rows.items()):
        y = TOP + LINE * number
        if choice != previous_choice:
            previous_choice = choice
            yield f'<line x1="10" x2="{WIDTH - 10}" y1="{y - LINE // 2}" y2="{y - LINE // 2}" stroke="#ddd"/>'
            yield label(10, y, choice)
        yield label(LEFT - 15, y, situation, "#555", "end")
        yield from _draw_latencies(results, y)


def _draw_latencies(results: Sequence[ChoiceResult], y: int) -> Iterator[str]:
    """Draw a dot for each median latency, and name the kinds of requests that have none because they all failed."""
    failed_kinds = []
    for kind, colour in KINDS.items():
        for result in results:
            median = getattr(result, kind).median
            if median is not None:
                yield _draw_dot(_x_position(median), y, colour, result.delay)
            elif kind not in failed_kinds:
                failed_kinds.append(kind)
    if failed_kinds:
        yield label(RIGHT + 20, y, f"{' and '.join(failed_kinds)} fail", "#b91c1c")
