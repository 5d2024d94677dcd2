"""A transaction after which the history has dropped values: it deletes more data than may wait for the disk."""

from typing import Final

import pytest

from coord.core.state.history import change_history

PATHS: Final = [f"/large-{number}" for number in range(30)]
LENGTH: Final = 1_000_000


def shrink_backlog(patch: pytest.MonkeyPatch) -> None:
    """Let the deletion of `PATHS` with `LENGTH` bytes each drop the values of its transaction's first changes."""
    patch.setattr(change_history, "MAX_BACKLOG_BYTES", 8 * LENGTH)
