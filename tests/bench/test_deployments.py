"""The benchmark of deployments: one round with real processes, and the proof that its checks can fail."""

import signal

import pytest

from tests.bench.deployment_records import LEADER, Event, Record, gaps, violations
from tests.bench.deployment_worker import RUNTIMES
from tests.bench.deployments import deploy
from tests.bench.places import PLACES

EVENTS: dict[str, Event] = {"+": "begin", "-": "end", "=": "handle", "!": "error"}


def records_of(subject: str, text: str) -> list[Record]:
    """Return one record per second. "1+ 1=7 1-" means that process 1 begins, handles offset 7, and ends."""
    return [Record(time, int(word[0]), EVENTS[word[1]], subject, word[2:]) for time, word in enumerate(text.split())]


@pytest.mark.ci
@pytest.mark.e2e
def test_deployment_repeats_nothing_and_prints_no_warning() -> None:
    outcome = deploy(RUNTIMES, 1, PLACES["loopback"])

    assert outcome.violations == []
    assert outcome.milliseconds["longest"] < 3000, "the next leader does not wait for an expiry"


@pytest.mark.slow
@pytest.mark.e2e
def test_checks_report_a_killed_worker() -> None:
    """The first worker leads, so its function never ends."""
    found = "\n".join(deploy(RUNTIMES, 1, PLACES["loopback"], first_signal=signal.SIGKILL).violations)

    assert "exited with -9" in found
    assert "leader: process" in found
    assert "records were repeated" in found


@pytest.mark.parametrize(
    ("subject", "text", "expected"),
    [
        ("job 0", "1+ 1-", []),
        ("job 0", "1+ 1- 2+ 2-", ["began 2 times"]),
        ("job 0", "", ["was lost"]),
        ("job 0", "1+", ["was lost"]),
        ("job 0", "1+ 1!LockLost() 1-", ["process 1 saw LockLost()"]),
        ("leader", "1+ 1- 2+ 2-", []),
        ("leader", "1+ 2+ 1- 2-", ["process 2 began before process 1 ended"]),
        ("partition 3", "1+ 1=0 1- 2+ 2=1 2-", []),
        ("partition 3", "1+ 1=0 2+ 2=1 2- 1-", ["process 2 began before process 1 ended"]),
        ("partition 3", "1+ 1=0 1- 2+ 2=0 2-", ["records were repeated: expected offset 1, got 0"]),
        ("partition 3", "1+ 1=0 1- 2+ 2=2 2-", ["records were skipped: expected offset 1, got 2"]),
        ("partition 3", "1+ 1=1 1-", ["records were skipped: expected offset 0, got 1"]),
    ],
)
def test_checks_report_each_violation(subject: str, text: str, expected: list[str]) -> None:
    records = records_of(subject, text)[::-1]  # the files of the workers are not in the order of time

    found = violations(records, jobs=int(subject == "job 0"))

    assert list(found) == [f"{subject}: {message}" for message in expected]


def test_time_without_a_leader_lasts_from_an_end_to_the_next_start() -> None:
    records = [*records_of(LEADER, "1+ 1- 2+ 2- 3+ 3- 4+ 4-"), *records_of("partition 0", "1+ 1=0 1- 2+")]
    records[4] = records[4]._replace(time=3.25)

    assert gaps(records, LEADER, since=0, until=4) == [1, 0.25]
