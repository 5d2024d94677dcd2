"""A body between a top and a bottom that are as high as their contents.

rich's `Layout` divides the height by fixed sizes and ratios. This widget measures the sizes first.
"""

from dataclasses import dataclass

from rich.console import Console, ConsoleOptions, Group, RenderableType, RenderResult
from rich.layout import Layout
from rich.segment import SegmentLines


@dataclass(frozen=True, slots=True)
class Docked:
    """Gives `body` the height that `top` and `bottom` leave. Without a height, it prints all three parts in full."""

    body: RenderableType
    top: RenderableType | None = None
    bottom: RenderableType | None = None

    min_body_height: int = 1
    """If the height is too small for all parts, the top is cut off first, but keeps its first line."""

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        if options.height is None:
            yield Group(*(part for part in (self.top, self.body, self.bottom) if part is not None))
            return

        unlimited = options.reset_height()
        top = [] if self.top is None else console.render_lines(self.top, unlimited)
        bottom = [] if self.bottom is None else console.render_lines(self.bottom, unlimited)
        max_top_height = max(options.height - len(bottom) - self.min_body_height, 1)
        top = top[:max_top_height]

        layout = stack()
        if top:
            layout.add_split(Layout(SegmentLines(top, new_lines=True), size=len(top)))
        layout.add_split(Layout(self.body))
        if bottom:
            layout.add_split(Layout(SegmentLines(bottom, new_lines=True), size=len(bottom)))
        yield from console.render(layout, options)


def stack(*parts: RenderableType) -> Layout:
    """Return a layout that divides its height among `parts`, from top to bottom."""
    # A drawn `Layout` without contents or without parts refers to itself. The view of each old frame would then stay in
    # memory until the next full garbage collection.
    layout = Layout(Group())
    layout.split_column(*parts)
    return layout
