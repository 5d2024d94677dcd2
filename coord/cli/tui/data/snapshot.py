"""Reads one complete view of the cluster, for `coord top --once` and `--json`."""

from dataclasses import replace
from typing import Final

import trio

from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.survey import StatusAnswer
from coord.cli.tui.data.follower import HistoryFollower
from coord.cli.tui.data.pollers import open_poller
from coord.cli.tui.data.samples import Samples
from coord.cli.tui.data.view import ClusterView

LIST_SECONDS: Final = 10.0  # time limit for each server's list of leases: about 100 pages at a distance of 100 ms
HISTORY_SECONDS: Final = 10.0  # time limit for one update of the history
MAX_UPDATES: Final = 10  # further updates follow only while periodic jobs are unread


async def read_snapshot(servers: ClusterOptions, interval: float) -> tuple[ClusterView, list[StatusAnswer]]:
    """Return a view of the cluster, and the latest answer of each server.

    This takes two samples, `interval` seconds apart, because rates are differences between samples.
    """
    samples = Samples()
    async with open_poller(servers) as cluster:
        await cluster.discover_members()
        view = samples.observe(await cluster.take_sample())
        if not view.answering_count:
            return view, cluster.answers

        await trio.sleep(interval)
        sample = await cluster.take_sample(list_timeout=LIST_SECONDS)
        view = samples.observe(await cluster.read_remaining_znodes(sample))

        follower = HistoryFollower()
        for _ in range(MAX_UPDATES):
            await follower.update(cluster.clients, view, HISTORY_SECONDS)
            if not follower.has_unread_jobs:
                break
        view = follower.add_to(view)
        if not view.why_incomplete and any(status.has_more_queues for status in view.statuses):
            view = replace(view, why_incomplete="too many queues for one sample, see the live view")
        return view, cluster.answers
