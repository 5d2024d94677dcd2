"""Main loop of `coord top`: queries the cluster in the background, handles keys and signals, and draws new frames."""

import os
import signal
from dataclasses import replace
from typing import Final

import trio

from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.survey import StatusAnswer
from coord.cli.tui.frame import Frame
from coord.cli.tui.history import SampleHistory
from coord.cli.tui.model import ClusterView
from coord.cli.tui.poll import ClusterPoller, following
from coord.cli.tui.revocation import end
from coord.cli.tui.screen import Question, Screen, opened, press
from coord.cli.tui.terminal import Terminal
from coord.cli.tui.view import ScreenSize, view

SIGNALS: Final = (signal.SIGWINCH, signal.SIGTSTP, signal.SIGCONT, signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class App:
    """The interactive `coord top`. It holds the user's choices and the newest model, and redraws when either
    changes."""

    def __init__(self, servers: ClusterOptions, interval: float, screen: Screen, terminal: Terminal) -> None:
        """Create the application. `interval` is the time in seconds from one query of the cluster to the next."""
        self.screen = screen
        self._servers = servers
        self._interval = interval
        self._terminal = terminal
        self._history = SampleHistory()
        self._newest = self._shown = ClusterView(at=0.0, wall_ms=0)
        """The newest model, and the model on the screen. They differ while the screen is paused."""
        self._is_new = trio.Event()
        """Set when the screen must be drawn again."""

    async def run(self) -> Frame | None:
        """Run until the user quits or a signal ends the program. Restore the terminal, and return the last frame."""
        frame = None
        # Ending the sessions may take a moment. The terminal is restored before that.
        async with following(self._servers) as cluster:
            with self._terminal.taken():
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._poll, cluster)
                    nursery.start_soon(self._read_keys, cluster, nursery)
                    nursery.start_soon(self._handle_signals)
                    while not self.screen.is_done:
                        frame = view(self._shown, self.screen, ScreenSize(*self._terminal.size))
                        self._terminal.draw(frame)
                        await self._is_new.wait()
                        self._is_new = trio.Event()
                    nursery.cancel_scope.cancel()
        return frame

    async def _poll(self, cluster: ClusterPoller) -> None:
        await cluster.settle()
        while True:
            next_round = trio.current_time() + self._interval
            self._newest = self._history.observe(await cluster.sample(self._opened_znodes()))
            if not self.screen.is_paused:
                self._shown = self._newest
            self._is_new.set()
            await trio.sleep_until(next_round)

    def _opened_znodes(self) -> set[str]:
        """Return the znodes of the holding whose details are shown."""
        holding = opened(self._newest.holdings, self.screen)
        return set() if holding is None else {contender.znode for contender in holding.contenders}

    async def _read_keys(self, cluster: ClusterPoller, nursery: trio.Nursery) -> None:
        while (keys := await self._terminal.pressed()) is not None:
            for key in keys:
                self.screen = press(self.screen, key, self._shown)
                if (question := self.screen.question) is not None and question.is_confirmed:
                    self.screen = replace(self.screen, question=None, notice="waiting for the cluster")
                    nursery.start_soon(self._end, cluster, question)
            if not self.screen.is_paused:
                self._shown = self._newest
            self._is_new.set()
        self._quit()

    async def _end(self, cluster: ClusterPoller, question: Question) -> None:
        outcome = await end(cluster.clients, question.target.lease, question.cluster_id)
        self.screen = replace(self.screen, notice=outcome)
        self._is_new.set()

    async def _handle_signals(self) -> None:
        with trio.open_signal_receiver(*SIGNALS) as signals:
            async for number in signals:
                match number:
                    case signal.SIGWINCH:
                        self._terminal.invalidate()
                    case signal.SIGTSTP:
                        self._terminal.restore()
                        os.kill(os.getpid(), signal.SIGSTOP)  # stop, as Ctrl-Z does by default; SIGCONT continues below
                        continue
                    case signal.SIGCONT:
                        self._terminal.take()
                    case _:
                        self._quit()
                        return
                self._is_new.set()

    def _quit(self) -> None:
        self.screen = replace(self.screen, is_done=True)
        self._is_new.set()


async def sample_once(servers: ClusterOptions, interval: float) -> tuple[ClusterView, list[StatusAnswer]]:
    """Return one model of the cluster for `--once`, and the latest answer of each server.

    This takes two samples, `interval` seconds apart, because rates are differences between samples.
    """
    history = SampleHistory()
    async with following(servers) as cluster:
        await cluster.settle()
        model = history.observe(await cluster.sample(()))
        if model.answering:
            await trio.sleep(interval)
            model = history.observe(await cluster.sample(()))
        answers = cluster.answers
    return model, answers
