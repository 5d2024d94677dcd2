"""An event loop in a thread: the exceptions that it reports."""

import pytest
import trio

from coord.testing.local.loop_thread import LoopThread


def ended_of(*failures: Exception) -> BaseException | None:
    """The exception that a loop reports if its tasks raise these errors at the same time."""

    async def fail(failure: Exception) -> None:
        raise failure

    async def main(thread: LoopThread[None]) -> None:
        thread.started.set_result(None)
        async with trio.open_nursery() as nursery:
            for failure in failures:
                nursery.start_soon(fail, failure)

    thread = LoopThread(main, "test")
    thread.start()
    thread.join()
    return thread.ended.exception()


@pytest.mark.parametrize("tasks", [1, 2])
def test_error_raised_by_several_tasks_is_reported_once(tasks: int) -> None:
    """A server's loop and its disk task may raise the same error in one turn of the event loop."""
    failure = OSError("no space")
    assert ended_of(*tasks * [failure]) is failure


def test_different_errors_are_reported_as_group() -> None:
    ended = ended_of(OSError("no space"), ValueError("something else"))
    assert isinstance(ended, ExceptionGroup)
