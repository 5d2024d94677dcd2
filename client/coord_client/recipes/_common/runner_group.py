"""The runners of one call to `run` or `running`. A queue has one for each consumer, and other recipes have only one."""

from collections.abc import Awaitable, Callable

import anyio

from coord_client._grants.grant import GrantKind
from coord_client._runtime.logs import log
from coord_client._shutdown.client_shutdown import ClientShutdown, is_second_ctrl_c
from coord_client.recipes._common.runner import Result, Runner, describe_error


class RunnerGroup:
    """Runners that stop together, so that their grace periods overlap. Create the group in the caller's task."""

    def __init__(
        self, path: str, shutdown: ClientShutdown, kind: GrantKind, size: int, *, is_in_background: bool
    ) -> None:
        self._path = path
        self._shutdown = shutdown
        self.runners = [Runner(path, shutdown, kind, is_in_background=is_in_background) for _ in range(size)]
        self.outer_grants = self.runners[0].outer_grants
        """The grants whose blocks enclose the caller."""

    async def stop_and_wait(self) -> None:
        """Stop all runners, and wait until their loops end. A cancellation of the caller is raised only after that."""
        self._stop()
        cancelled = None
        for runner in self.runners:
            while runner in self._shutdown.runners:
                try:
                    with anyio.CancelScope(shield=True):
                        await runner.ended.wait()
                except anyio.get_cancelled_exc_class() as error:  # no shield stops one by asyncio
                    cancelled = error
                except KeyboardInterrupt as error:  # only on trio; `asyncio.run` cancels all tasks instead
                    if is_second_ctrl_c(error):
                        self._shutdown.abort_stop()
                    raise
        if cancelled is not None:
            raise cancelled

    async def supervise[T](self, loop: Callable[[Runner], Awaitable[T]]) -> Result[T] | None:
        """Run `loop` in a new task for each runner. Return its result, or None after a stop.

        An error of one loop, or a cancellation of the caller, stops all loops, and is raised when they have ended.
        """
        result: Result[T] | None = None
        # Both lists keep their errors from the task group, which would wrap them.
        failures: list[BaseException] = []
        interruptions: list[BaseException] = []

        async def run(runner: Runner) -> None:
            nonlocal result
            try:
                result = await runner.run(loop)
                return
            except anyio.get_cancelled_exc_class() as error:
                runner.report_cancellation(error)
                interruptions.append(error)
            except BaseException as error:
                if not failures:
                    failures.append(error)
                elif describe_error(error) != describe_error(failures[0]):  # an error such as `NoAuth` ends each loop
                    log.error("%s: the work has failed during its stop", self._path, exc_info=error)
            if not runner.is_stopping:  # otherwise the same stop has reached the other runners
                self._stop()

        try:
            async with anyio.create_task_group() as tasks:
                for runner in self.runners:
                    tasks.start_soon(run, runner)
                try:
                    for runner in self.runners:
                        await runner.ended.wait()
                except BaseException as error:
                    interruptions.append(error)
                    await self.stop_and_wait()
        finally:
            try:
                if failures:
                    raise failures[0]  # it replaces the caller's cancellation
                if interruptions:
                    raise interruptions[-1]
            finally:
                failures.clear()  # their tracebacks refer to this frame
                interruptions.clear()
        return result

    def _stop(self) -> None:
        for runner in self.runners:
            runner.stop()
