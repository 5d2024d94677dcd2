"""A pytest plugin that fails each test that reaches its timeout.

pytest-timeout raises an error at whichever line is running. Code that survives errors, such as the loop of `running`,
can swallow it. The test would then pass, or hang for ever.
"""

import signal
from collections.abc import Generator
from math import inf
from time import monotonic
from typing import Final

import pytest
import pytest_timeout

REPEAT_AFTER: Final = 10.0  # seconds between two interruptions of a test that goes on; enough for its cleanup

DEADLINE: Final = pytest.StashKey[float]()


@pytest.hookimpl(wrapper=True)
def pytest_timeout_set_timer(item: pytest.Item, settings: pytest_timeout.Settings) -> Generator[None, object, object]:
    item.stash[DEADLINE] = monotonic() + settings.timeout
    result = yield
    if settings.method == "signal" and signal.getitimer(signal.ITIMER_REAL)[0]:
        signal.setitimer(signal.ITIMER_REAL, settings.timeout, REPEAT_AFTER)
    return result


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    deadline = item.stash.get(DEADLINE, inf)
    item.stash[DEADLINE] = inf  # a test that fails needs no second error from its teardown
    result = yield
    if monotonic() >= deadline and not pytest_timeout.is_debugging():
        pytest.fail("the test has reached its timeout, and something has swallowed that error", pytrace=False)
    item.stash[DEADLINE] = deadline
    return result


pytest_runtest_teardown = pytest_runtest_call
