"""`coord cron FILE --force PATH`: run one job of a crontab now, with its shell, directory, variables and limits."""

import signal

import trio

from coord.cli.common.exit_codes import ExitCode
from coord.cli.common.signals import on_signals
from coord.cli.locks.cron_runs import CronRuns
from coord.cli.locks.crontab import Job
from coord.cli.locks.job_runs import extend_max_hold
from coord.cli.locks.work import ENDING_SIGNALS
from coord.platform.unix_tool import interrupt
from coord_client.recipes.once import MAX_INTERVAL, Cron, repeat_now
from coord_protocol.errors import LockLost


async def force_job(runs: CronRuns, job: Job) -> int:
    """Wait for the job's lock, run its command, and return the exit code. A signal stops the command."""
    received: list[signal.Signals] = []
    has_begun = has_succeeded = False

    def stop(number: signal.Signals) -> None:
        received.append(number)
        runs.cut_off.set()
        if not has_begun:  # a command must end before its lock is freed
            wait.cancel()

    with trio.CancelScope() as wait:
        async with on_signals(ENDING_SIGNALS, stop), runs.options.connect() as client:
            ticks = Cron(job.timing.expression, job.timing.tz)
            max_hold = extend_max_hold(job.timing.max_hold, runs.options, client)
            try:
                async with repeat_now(client, job.path, ticks, max_hold=max_hold, grace_period=MAX_INTERVAL) as run:
                    has_begun = True
                    has_succeeded = await runs.run_job(client, job, run)
            except* LockLost:
                if has_succeeded or not has_begun:  # otherwise `run_job` has logged the failure and its cause
                    raise
    if received:
        interrupt(received[0])
    return ExitCode.DONE if has_succeeded else ExitCode.NO
