"""Keeps a server's readers running. While a reader is missing, the other processes serve its clients."""

import logging
import mmap
import os
import signal
import warnings
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import Final

import trio

from coord.platform.cores import usable_cores
from coord.platform.process import has_default_scheduling, stop_preempting
from coord.readers.feed import INSTALLED, Feed
from coord.replica.replica import Replica
from coord.server.configuration.settings import Settings
from coord.server.network.hub import SocketHub
from coord.server.readers.channel import open_channel
from coord.server.readers.forking import fork
from coord.server.readers.main_process import MainProcess, RunningReader
from coord.server.readers.reader_process import serve_clients
from coord.server.readers.survey import ReaderRecord, Survey
from coord.server.readers.totals import ReaderTotals
from coord.server.security.secrets import Secrets
from coord.server.tuning import tune_process

log = logging.getLogger("coord.server")

FIRST_PAUSE: Final = 0.1
MAX_PAUSE: Final = 30.0
"""Seconds before a reader is started again. The pause doubles after each reader that ran for less than `MAX_PAUSE`,
because each fork stops the main process for a time that grows with the process's memory."""

POLL: Final = 0.01  # seconds between two checks whether a reader can be forked, or has ended
KILL_TIMEOUT: Final = 1.0  # seconds that a stopping server waits for a killed reader


class Supervisor:
    """Starts the readers of a server, and replaces each reader that ends."""

    def __init__(
        self,
        settings: Settings,
        replica: Replica,
        feed: Feed,
        secrets: Secrets,
        answer: Callable[[bytes], bytes],
    ) -> None:
        """`answer` returns the answer to a four-letter word."""
        self._settings = settings
        self._replica = replica
        self._feed = feed
        self._secrets = secrets
        self._survey = Survey()
        self.main_process = MainProcess(answer, settings.answered_words, self._survey, replica.frontend)
        """The collaborator for the server's hub."""
        self.totals = ReaderTotals(replica, self._survey)
        """The collaborator for the server's monitor."""
        self._shared = memoryview(mmap.mmap(-1, mmap.PAGESIZE)).cast("q")
        """The published index. Forked processes share an anonymous mapping."""
        self._restarting = trio.Lock()

    def publish(self, index: int) -> None:
        """Write an index to the memory that the readers share."""
        self._shared[0] = index

    def _published(self) -> int:
        return self._shared[0]

    async def run(self, hub: SocketHub, task_status: trio.TaskStatus[None]) -> None:
        """Start the readers, call `task_status.started`, and keep the readers running. A cancellation kills them."""
        count = self._settings.readers
        if count >= (cores := usable_cores()):
            log.warning("%d readers and their main process share %d cores: set fewer readers", count, cores)
            if has_default_scheduling() and stop_preempting():  # any other policy is the operator's decision
                log.info("the main process runs with SCHED_BATCH like its readers, because they share cores")
        tune_process()  # before the forks, because a later garbage collection would write to the shared pages
        warnings.filterwarnings("ignore", ".*multi-threaded, use of fork", DeprecationWarning)  # see `forking`
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._survey.run)
            for number in range(1, count + 1):
                await nursery.start(self._keep_running, hub, number)
            task_status.started()

    async def _keep_running(self, hub: SocketHub, number: int, task_status: trio.TaskStatus[None]) -> None:
        """Run one process after the other as the reader with this number."""
        task_status.started()  # the first fork follows without a checkpoint, so it precedes the first client
        record = ReaderRecord(number, self._replica)
        self._survey.records.append(record)
        pause = FIRST_PAUSE
        while True:
            begin = trio.current_time()
            try:
                reason = await self._run_reader(hub, record)
            except OSError as error:
                reason = f"{error}; check the limits for memory, processes and open files, or set fewer readers"
            record.restarts += reason != INSTALLED
            if reason == INSTALLED or trio.current_time() - begin >= MAX_PAUSE:
                pause = FIRST_PAUSE
            text = "reader %d ended: %s; its clients reconnect with their sessions, and a new one starts in %g s"
            log.log(logging.INFO if reason == INSTALLED else logging.WARNING, text, number, reason, pause)
            await trio.sleep(pause - FIRST_PAUSE)
            async with self._restarting:  # one fork at a time, so that the main process sends heartbeats between forks
                await trio.sleep(FIRST_PAUSE)
            pause = min(2 * pause, MAX_PAUSE)

    async def _run_reader(self, hub: SocketHub, record: ReaderRecord) -> str:
        """Run one reader until it ends, and return the reason. Raises `OSError` if it cannot be started."""
        settings, replica, number = self._settings, self._replica, record.number
        while not self._feed.can_attach:
            await trio.sleep(POLL)
        ours, theirs = open_channel()
        on_closed, reasons = trio.open_memory_channel[str](1)
        link = RunningReader(self.main_process, hub, ours, record, on_closed.send_nowait).link
        pid = 0
        try:
            with closing(theirs):
                start = self._feed.attach(link)
                main = partial(serve_clients, settings, self._secrets, start, replica.machine, theirs, self._published)
                pid = record.pid = fork(settings, number, theirs, main)
            log.info("reader %d runs as process %d, from index %d", number, pid, replica.machine.applied_index)
            reason = await reasons.receive()
            ending, pid = await _kill(pid), 0
            return reason or ending
        finally:
            link.close("")
            if pid:
                with trio.move_on_after(KILL_TIMEOUT, shield=True):
                    await _kill(pid)


async def _kill(pid: int) -> str:
    """Kill a child process, unless it has ended already. Return a text that says how it ended."""
    with suppress(ChildProcessError, ProcessLookupError):  # if SIGCHLD is ignored, the kernel reaps the child
        os.kill(pid, signal.SIGKILL)
        while not (ended := os.waitpid(pid, os.WNOHANG))[0]:
            await trio.sleep(POLL)
        code = os.waitstatus_to_exitcode(ended[1])
        return f"exit code {code}" if code >= 0 else f"signal {-code} ({signal.strsignal(-code)})"
    return "it closed its link"
