"""The shortest application test, and the rules of `python -m tests.compatibility.apps`."""

import sys
from pathlib import Path

import pytest

from tests.compatibility.apps.__main__ import APPLICATIONS, parse_options
from tests.compatibility.apps.faults import Effect, Fault, check_promises, coord_for, run

CELERY = APPLICATIONS["celery"]


@pytest.mark.needs("ci group")
@pytest.mark.e2e
def test_one_celery_beat_runs_through_all_faults(tmp_path: Path) -> None:
    effects = run(CELERY, coord_for(CELERY), Path(sys.executable), tmp_path, observation=1.0)

    check_promises(CELERY, effects)
    assert effects[Fault.APPLICATION].has_failed_over


@pytest.mark.parametrize(
    ("election", "reconnect", "complaint"),
    [
        (Effect(has_reconnected=True), Effect(has_reconnected=True), "noticed the election"),
        (Effect(outage=0.5), Effect(has_reconnected=True), "noticed the election"),
        (Effect(), Effect(), "had no connection"),
        (Effect(), Effect(has_reconnected=True, has_failed_over=True), "reconnect interrupted"),
    ],
)
def test_broken_promise_fails_the_run(election: Effect, reconnect: Effect, complaint: str) -> None:
    with pytest.raises(AssertionError, match=complaint):
        check_promises(CELERY, {Fault.LEADER: election, Fault.CONNECTED: reconnect})


def test_command_names_missing_packages(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr(sys, "argv", ["apps", "prometheus", "spark", "--against", "zookeeper"])

    with pytest.raises(SystemExit):
        parse_options()

    assert "apt-get install default-jre-headless prometheus zookeeper" in capsys.readouterr().err
