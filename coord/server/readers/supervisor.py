"""Keeps a member's readers running. While a reader is missing, the other processes serve its clients."""

import logging
import mmap
import os
import signal
import warnings
from contextlib import closing, suppress
from functools import partial
from typing import Final

import trio

from coord.platform.cores import usable_cores
from coord.platform.process import has_default_scheduling, stop_preempting
from coord.readers.member import INSTALLED, ReplicaWithReaders
from coord.replica.replica import Replica
from coord.server.configuration.settings import Settings
from coord.server.network.hub import SocketHub
from coord.server.process import tune_process
from coord.server.readers.channel import open_channel
from coord.server.readers.hubs import MemberHub
from coord.server.readers.process import fork, serve_clients
from coord.server.readers.survey import ReaderRecord

log = logging.getLogger("coord.server")

FIRST_PAUSE: Final = 0.1
MAX_PAUSE: Final = 30.0
"""Seconds before a reader is started again. The pause doubles after each reader that ran for less than `MAX_PAUSE`,
because each fork stops the member for a time that grows with its memory."""

POLL: Final = 0.01  # seconds between two checks whether a reader can be forked, or has ended
END_PATIENCE: Final = 1.0  # seconds that a stopping member waits for a killed reader


async def supervise(settings: Settings, replica: Replica, hub: SocketHub, task_status: trio.TaskStatus[None]) -> None:
    """Start the readers, report that, and replace each one that ends. A cancellation kills them."""
    assert isinstance(replica, ReplicaWithReaders)
    assert isinstance(hub, MemberHub)
    if settings.readers >= (cores := usable_cores()):
        log.warning("%d readers and their member share %d cores: set fewer readers", settings.readers, cores)
        if has_default_scheduling() and stop_preempting():  # another policy is the operator's decision
            log.info("the member runs with SCHED_BATCH like its readers, because they share cores")
    tune_process()  # before the forks: a later collection would write to the shared pages
    warnings.filterwarnings("ignore", ".*multi-threaded, use of fork", DeprecationWarning)  # see `process`
    supervisor = _Supervisor(settings, replica, hub)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(hub.survey.run)
        for number in range(1, settings.readers + 1):
            await nursery.start(supervisor.keep_running, number)
        task_status.started()


class _Supervisor:
    def __init__(self, settings: Settings, replica: ReplicaWithReaders, hub: MemberHub) -> None:
        self._settings = settings
        self._replica = replica
        self._hub = hub
        shared = memoryview(mmap.mmap(-1, mmap.PAGESIZE)).cast("q")
        replica.publish = partial(shared.__setitem__, 0)
        self._published = partial(shared.__getitem__, 0)
        self._restarting = trio.Lock()

    async def keep_running(self, number: int, task_status: trio.TaskStatus[None]) -> None:
        task_status.started()  # the first fork follows without a checkpoint, so it precedes the first client
        record = ReaderRecord(number, self._replica)
        self._hub.survey.records.append(record)
        pause = FIRST_PAUSE
        while True:
            begin = trio.current_time()
            try:
                reason = await self._run(number, record)
            except OSError as error:
                reason = f"{error}; check the limits for memory, processes and open files, or set fewer readers"
            record.restarts += reason != INSTALLED
            if reason == INSTALLED or trio.current_time() - begin >= MAX_PAUSE:
                pause = FIRST_PAUSE
            text = "reader %d ended: %s; its clients reconnect with their sessions, and a new one starts in %g s"
            log.log(logging.INFO if reason == INSTALLED else logging.WARNING, text, number, reason, pause)
            await trio.sleep(pause - FIRST_PAUSE)
            async with self._restarting:  # the member sends heartbeats between two forks
                await trio.sleep(FIRST_PAUSE)
            pause = min(2 * pause, MAX_PAUSE)

    async def _run(self, number: int, record: ReaderRecord) -> str:
        """Run one reader until it ends, and return the reason. Raises `OSError` if it cannot be started."""
        settings, replica, hub = self._settings, self._replica, self._hub
        while not replica.can_attach:
            await trio.sleep(POLL)
        ours, theirs = open_channel()
        on_closed, reasons = trio.open_memory_channel[str](1)
        link = hub.add_reader(ours, record, on_closed.send_nowait)
        pid = 0
        try:
            with closing(theirs):
                start = replica.attach(link)
                main = partial(serve_clients, settings, start, replica.machine, hub, theirs, self._published)
                pid = record.pid = fork(settings, number, theirs, main)
            log.info("reader %d runs as process %d, from index %d", number, pid, replica.machine.applied_index)
            reason = await reasons.receive()
            ending, pid = await _kill(pid), 0
            return reason or ending
        finally:
            link.close("")
            if pid:
                with trio.move_on_after(END_PATIENCE, shield=True):
                    await _kill(pid)


async def _kill(pid: int) -> str:
    """Kill a child, unless it has ended, and return how it ended."""
    with suppress(ChildProcessError, ProcessLookupError):  # if SIGCHLD is ignored
        os.kill(pid, signal.SIGKILL)
        while not (ended := os.waitpid(pid, os.WNOHANG))[0]:
            await trio.sleep(POLL)
        code = os.waitstatus_to_exitcode(ended[1])
        return f"exit code {code}" if code >= 0 else f"signal {-code} ({signal.strsignal(-code)})"
    return "it closed its link"
