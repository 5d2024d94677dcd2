"""A test that reaches its timeout fails, even if its code swallows the error."""

from pathlib import Path

import pytest

pytest_plugins = ["pytester"]

TESTS = """
import time
from contextlib import suppress

import pytest

def test_quick():
    pass

@pytest.mark.timeout(0.05)
def test_swallows():
    with suppress(BaseException):
        time.sleep(60)

@pytest.mark.timeout(0.05)
def test_goes_on():
    test_swallows()
    time.sleep(60)

@pytest.mark.timeout(2)
def test_teardown_swallows(request):
    request.addfinalizer(test_swallows)
"""


@pytest.mark.ci
@pytest.mark.needs_linux("SIGALRM")
def test_swallowed_timeout_fails_the_test(pytester, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[1]))
    pytester.makeconftest("import tests.timeouts; tests.timeouts.REPEAT_AFTER = 0.5")
    pytester.makepyfile(TESTS)

    result = pytester.runpytest_subprocess("-p", "pytest_timeout", "-p", "tests.timeouts", "--timeout=60", timeout=50)

    result.assert_outcomes(passed=2, failed=2, errors=1)
