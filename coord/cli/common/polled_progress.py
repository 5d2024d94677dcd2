"""The display behind `progress_bar`. It has a module of its own, so that scripts start without importing rich."""

from collections.abc import Callable, Iterable

from rich.console import RenderableType
from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn

from coord.cli.common.tables import new_console


class PolledProgress(Progress):
    """A rich `Progress` with one task, whose numbers are read before each redraw instead of being pushed."""

    def __init__(self, activity: str, read: Callable[[], tuple[int, int]]) -> None:
        """`read` returns the finished work and the total work; the total is 0 while it is unknown."""
        self._read = read
        super().__init__(
            TextColumn("{task.description}", markup=False),
            BarColumn(bar_width=30),
            TaskProgressColumn(),
            TextColumn("{task.elapsed:.0f} s"),  # `TimeElapsedColumn` would stop at 100 %, although work may remain
            console=new_console(stderr=True),
            transient=True,
            redirect_stdout=False,
        )
        self.add_task(activity, total=None)

    def get_renderables(self) -> Iterable[RenderableType]:
        done, total = self._read()
        for task_id in self.task_ids:
            self.update(task_id, completed=done, total=total or None)
        return super().get_renderables()
