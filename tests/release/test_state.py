"""This commit computes the same states from the frozen logs as the last release."""

from pathlib import Path
from typing import Final

import pytest

from tests.release import STATE
from tests.release.state import describe_states

ADVICE: Final = (
    "members of the last release compute these values differently. In a rolling upgrade, a member with another digest"
    " discards its data, and members exchange snapshots and sessions. Keep the old behaviour until a new feature level"
    ' is active: see "Changing the state" in coord/docs/contributing/versions.md'
)


@pytest.mark.ci
def test_logs_give_the_same_digests_and_snapshots_as_in_the_release(tmp_path: Path) -> None:
    changed = set(STATE.read_text().splitlines()) - set(describe_states(tmp_path))

    assert not changed, "\n".join([ADVICE, *sorted(changed)])
