"""Part of both suites for `.ci/run`, with tests of each area that clients rely on."""

from pathlib import Path

import pytest

from tests.compatibility.suites.running import SUITES, outcomes, run

SLICES = {
    # test_invalid_sasl_auth has a race: `start` reports a timeout if the refusal arrives before its thread wakes up.
    "kazoo": "TestClientTransactions or TestReconfig or (TestSASLDigest and not test_invalid_sasl_auth)",
    "aiozk": "counter or shared_lock or transaction or treecache",
}


@pytest.mark.e2e
@pytest.mark.needs("uv")
@pytest.mark.parametrize("suite", SUITES)
def test_tests_of_other_clients_pass(suite: str) -> None:
    """They must pass at the first attempt."""
    results = run(SUITES[suite], ("-k", SLICES[suite], "-n0"))

    assert {name: outcome for name, outcome in results.items() if outcome != "passed"} == {}


def test_error_during_teardown_counts_as_failure(tmp_path: Path) -> None:
    report = tmp_path / "report.xml"
    report.write_text(
        '<testsuites><testsuite><testcase classname="a" name="one"/>'
        '<testcase classname="a" name="two"><error>no server</error></testcase>'
        '<testcase classname="a" name="three"><skipped/></testcase></testsuite></testsuites>'
    )

    assert dict(outcomes(report)) == {"a.one": "passed", "a.two": "failed", "a.three": "skipped"}
