"""Main loop of `coord top`: queries the cluster in the background, handles keys and signals, and draws new frames."""

import math
import os
import signal
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

import trio

from coord.admin import HoldingKind
from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.survey import StatusAnswer
from coord.cli.tui.frame import Frame
from coord.cli.tui.history import HistoryFollower
from coord.cli.tui.holdings import LEASE_ID_PREFIX, Holding
from coord.cli.tui.inspection import read_entries, read_names, read_timeline, read_versions
from coord.cli.tui.model import ClusterView, Directory, Timeline, Versions
from coord.cli.tui.poll import ClusterPoller, following
from coord.cli.tui.revocation import end
from coord.cli.tui.samples import Samples
from coord.cli.tui.screen import Question, Screen, View, names_of, opened, position_in, press, rows_of
from coord.cli.tui.terminal import Terminal
from coord.cli.tui.trouble import with_trouble
from coord.cli.tui.view import ScreenSize, view
from coord.platform import existing_signals
from coord_client import Client
from coord_protocol.errors import CoordError, NoAuth
from coord_protocol.paths import join

SIGNALS: Final = existing_signals("SIGWINCH", "SIGTSTP", "SIGCONT", "SIGINT", "SIGTERM", "SIGHUP")

BUSY_SHARE: Final = 0.25
"""Share of the time in which a server is asked for the history, or for the data of a page. After a slow query, such as
the query for a lock with a thousand contenders, the next query comes later."""

MAX_REST: Final = 5.0  # seconds; a query that has waited for a frozen server has caused no load
ONCE_HISTORY_SECONDS: Final = 10.0  # in which `--once` reads the history; it has only one update
PAGE_TIMEOUT: Final = 60.0  # seconds to read the data of a page; a server may have to search a long history
PREVIEW_DELAY: Final = 0.15  # seconds; the history of a znode is not read while the user scrolls past it


class App:
    """The interactive `coord top`. It holds the user's choices and the newest model, and redraws when either
    changes."""

    def __init__(
        self, servers: ClusterOptions, interval: float, slow: float, screen: Screen, terminal: Terminal
    ) -> None:
        """Create the application. `interval` is the time in seconds from one query of the cluster to the next.

        `slow` is the time in seconds after which a wait or a job is trouble.
        """
        self.screen = screen
        self._servers = servers
        self._interval = interval
        self._slow = slow
        self._terminal = terminal
        self._samples = Samples()
        self._follower = HistoryFollower()
        self._newest = self._shown = ClusterView(wall_ms=0)
        """The model of the newest sample, and the model on the screen, which also has the past and the page's data."""
        self._is_sampled = trio.Event()
        self._page_read = trio.CancelScope()
        """Scope that reads the data of the page, and then waits for the next interval."""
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
                    nursery.start_soon(self._follow, cluster)
                    nursery.start_soon(self._keep_page_fresh, cluster)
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
            model = self._samples.observe(await cluster.sample(self._opened_znodes()))
            if model.cluster_id != self._newest.cluster_id:
                self._follower, self._shown = HistoryFollower(), model  # another cluster has another history
            self._newest = model
            self._is_sampled.set()
            self._show_newest()
            await trio.sleep_until(next_round)

    async def _follow(self, cluster: ClusterPoller) -> None:
        """Read the history after each sample. A slow query delays no sample."""
        while True:
            await self._is_sampled.wait()
            self._is_sampled = trio.Event()
            begun, model = trio.current_time(), replace(self._newest, holdings=self._nearest_first())
            await self._follower.update(cluster.clients, model, self._interval * BUSY_SHARE)
            if self._follower.is_filtered:
                cluster.ask_for_operator_rights()
            self._show_newest()
            await trio.sleep(_rest_after(begun))

    def _nearest_first(self) -> list[Holding]:
        """Return all holdings, those next to the selected row of the list first."""
        page = (*self.screen.previous, self.screen.page)[0]
        ids = [holding.id for holding in rows_of(self._shown.holdings, replace(self.screen, page=page))]
        selected = position_in(ids, page)
        distances = {id_: abs(place - selected) for place, id_ in enumerate(ids)}
        return sorted(self._newest.holdings, key=lambda holding: distances.get(holding.id, len(ids)))

    def _show_newest(self) -> None:
        if not self.screen.is_paused:
            shown = self._shown
            self._shown = replace(
                with_trouble(self._follower.added_to(self._newest), self._slow),
                timeline=shown.timeline,
                directory=shown.directory,
                versions=shown.versions,
                page_problem=shown.page_problem,
            )
        self._is_new.set()

    async def _keep_page_fresh(self, cluster: ClusterPoller) -> None:
        """Read the data of the page in each interval, and at once when the user has chosen something else."""
        while True:
            with trio.CancelScope() as self._page_read:
                begun, problem = trio.current_time(), "no server can be read"
                try:
                    if clients := cluster.clients:
                        with trio.fail_after(PAGE_TIMEOUT):
                            await self._read_page(clients[0])
                        problem = ""
                except (CoordError, trio.TooSlowError) as error:
                    problem = str(error) or "no answer"
                self._show(page_problem=problem)
                await trio.sleep(math.inf if self.screen.is_paused else max(self._interval, _rest_after(begun)))

    async def _read_page(self, client: Client) -> None:
        page = self.screen.page
        path = page.subject
        if page.view is View.DETAILS and not path.startswith(LEASE_ID_PREFIX):
            holding = opened(self._shown.holdings, self.screen)
            known = self._shown.timeline if self._shown.timeline.path == path else Timeline(path)
            self._show(timeline=await read_timeline(client, known, holding.kind if holding else HoldingKind.LOCK))
        elif page.view is View.TREE:
            listed = self._shown.directory if self._shown.directory.path == path else Directory(path)
            listed = await read_names(client, listed)
            self._show(directory=listed)
            if names := names_of(listed, page):
                position, height = position_in(names, page), self._terminal.size[1]
                near = names[max(position - height, 0) : position + height]
                self._show(directory=await read_entries(client, listed, near, self._shown.wall_ms))
                await trio.sleep(PREVIEW_DELAY)
                with suppress(NoAuth):  # the list says so
                    await self._read_versions(client, join(path, names[position]))
        elif page.view is View.VALUE:
            await self._read_versions(client, path)

    async def _read_versions(self, client: Client, path: str) -> None:
        known = self._shown.versions if self._shown.versions.path == path else Versions(path)
        self._show(versions=await read_versions(client, known))

    def _show(self, **fields: Any) -> None:
        """Replace fields of the model on the screen."""
        if any(getattr(self._shown, name) != value for name, value in fields.items()):
            self._shown = replace(self._shown, **fields)
            self._is_new.set()

    def _opened_znodes(self) -> set[str]:
        """Return the znodes of the holding whose details are shown."""
        holding = opened(self._newest.holdings, self.screen)
        return set() if holding is None else {contender.znode for contender in holding.contenders}

    async def _read_keys(self, cluster: ClusterPoller, nursery: trio.Nursery) -> None:
        while (keys := await self._terminal.pressed()) is not None:
            before = self.screen
            for key in keys:
                self.screen = press(self.screen, key, self._shown)
                if (question := self.screen.question) is not None and question.is_confirmed:
                    self.screen = replace(self.screen, question=None, notice="waiting for the cluster")
                    nursery.start_soon(self._end, cluster, question)
            if (self.screen.page, self.screen.is_paused) != (before.page, before.is_paused):
                self._show(page_problem="")
                self._page_read.cancel()
            if before.is_paused:
                self._show_newest()
            self._is_new.set()
        self._quit()

    async def _end(self, cluster: ClusterPoller, question: Question) -> None:
        outcome = await end(cluster.clients, question.target.lease, question.cluster_id)
        self.screen = replace(self.screen, notice=outcome)
        self._is_new.set()

    async def _handle_signals(self) -> None:
        with trio.open_signal_receiver(*SIGNALS) as signals:
            async for number in signals:
                match signal.Signals(number).name:
                    case "SIGWINCH":
                        self._terminal.invalidate()
                    case "SIGTSTP":
                        self._terminal.restore()
                        os.kill(os.getpid(), signal.SIGSTOP)  # stop, as Ctrl-Z does by default; SIGCONT continues below
                        continue
                    case "SIGCONT":
                        self._terminal.take()
                    case _:
                        self._quit()
                        return
                self._is_new.set()

    def _quit(self) -> None:
        self.screen = replace(self.screen, is_done=True)
        self._is_new.set()


def _rest_after(begun: float) -> float:
    """Return the seconds to wait after the queries that began at the time `begun`."""
    return min((trio.current_time() - begun) * (1 / BUSY_SHARE - 1), MAX_REST)


async def sample_once(servers: ClusterOptions, interval: float) -> tuple[ClusterView, list[StatusAnswer]]:
    """Return one model of the cluster for `--once`, and the latest answer of each server.

    This takes two samples, `interval` seconds apart, because rates are differences between samples.
    """
    samples = Samples()
    async with following(servers) as cluster:
        await cluster.settle()
        model = samples.observe(await cluster.sample(()))
        if model.answering:
            await trio.sleep(interval)
            model = samples.observe(await cluster.with_all_details(await cluster.sample(())))
            follower = HistoryFollower()
            await follower.update(cluster.clients, model, ONCE_HISTORY_SECONDS)
            model = follower.added_to(model)
            if not model.why_incomplete and any(status.has_more_queues for status in model.statuses):
                model = replace(model, why_incomplete="too many queues for one sample, see the live view")
        answers = cluster.answers
    return model, answers
