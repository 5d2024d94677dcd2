"""This commit computes the same states from the frozen logs as the versions that have written them."""

from pathlib import Path
from typing import Final

import pytest

from tests.release import ALL_SAMPLES, Samples
from tests.release.state import describe_states

ADVICE: Final = (
    "members of an earlier version compute these values differently. In a rolling upgrade, a member with another digest"
    " discards its data, and members exchange snapshots and sessions. Keep the old behaviour until a new feature level"
    ' is active: see "Changing the state" in coord/docs/contributing/releasing.md'
)


@pytest.mark.ci
@pytest.mark.parametrize("samples", ALL_SAMPLES, ids=lambda samples: samples.name)
def test_logs_give_the_same_digests_and_snapshots_as_in_the_release(samples: Samples, tmp_path: Path) -> None:
    changed = set(samples.state.read_text().splitlines()) - set(describe_states(samples, tmp_path))

    assert not changed, "\n".join([ADVICE, *sorted(changed)])
