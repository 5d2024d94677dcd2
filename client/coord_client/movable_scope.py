"""A cancel scope that any task may leave, in any order.

trio and anyio let a task leave only its own innermost cancel scope. A fixture or an exit stack with a lock breaks this
rule if another task runs its exit. So the scope is first moved: it becomes the innermost scope of the leaving task.

Neither library has a public function for this, so this module uses their private attributes. Cancellation does not
depend on these attributes. If a release renames them, ordinary exits still work, and other exits raise `RuntimeError`.
"""

import sys
from contextlib import suppress
from types import TracebackType
from typing import Any

import anyio

from coord_client.signals import running_trio


class MovableScope:
    """Context manager that enters the cancel scope `scope`, and lets any task leave it."""

    def __init__(self, scope: anyio.CancelScope) -> None:
        self._scope = scope

    def __enter__(self) -> None:
        self._scope.__enter__()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        with suppress(AttributeError):
            if (trio := running_trio()) is not None:
                _move_on_trio(self._scope, trio.lowlevel.current_task())
            else:
                _move_on_asyncio(self._scope, sys.modules["asyncio"].current_task())
        return self._scope.__exit__(kind, error, trace)


def _move_on_trio(scope: Any, leaving: Any) -> None:
    status = scope._CancelScope__original._cancel_status
    if leaving._cancel_status is status:
        return
    for child in status.children:
        child.parent = status.parent
    for task in status.tasks:
        task._activate_cancel_status(status.parent)
    status.abandoned_by_misnesting = False  # True if the nursery of the entering task has ended
    status.parent = leaving._cancel_status
    leaving._activate_cancel_status(status)


def _move_on_asyncio(scope: Any, leaving: Any) -> None:
    if scope._host_task is leaving and leaving in scope._tasks:
        return
    # Take the scope out of the tree of scopes: its parent gets its tasks and inner scopes.
    parent = scope._parent_scope
    tasks = [task for task in scope._tasks if not task.done()]
    for _ in range(scope._pending_uncancellations):
        scope._host_task.uncancel()
    for child in scope._child_scopes:
        child._parent_scope = parent
    for task in tasks:
        sys.modules[scope.__module__]._task_states[task].cancel_scope = parent
    if parent is not None:
        parent._child_scopes.remove(scope)
        parent._child_scopes.update(scope._child_scopes)
        parent._tasks.update(tasks)
        scope._restart_cancellation_in_parent()
    if scope._timeout_handle is not None:
        scope._timeout_handle.cancel()
    # Enter the scope again in this task. It must stay the same object, because other code holds it to cancel it.
    was_cancelled = scope.cancel_called
    scope.__init__(deadline=scope.deadline)
    scope.__enter__()
    if was_cancelled:
        scope.cancel()
