"""The server's log names each session and lease that has lost its znodes against its will, and members that differ."""

import logging
from pathlib import Path

import pytest

from coord.core.raft.types import MemberId
from coord.core.replica.reporting.events import StatesDiffer
from coord.core.state.sessions.leases import EndedLease, EndReason, Lease
from coord.server.configuration.settings import Settings
from coord.server.logs.event_lines import EventLines, log_end
from coord.server.logs.log_lines import MAX_SIMILAR, OneLine
from coord.testing.local.cluster import running
from coord_client import connect
from tests.docs.reader import ROOT
from tests.waiting import until


@pytest.mark.e2e
@pytest.mark.ci
async def test_each_lost_holding_is_logged_once_also_after_a_restart(tmp_path: Path) -> None:
    names = [f"worker-{number}." for number in range(MAX_SIMILAR + 10)]
    async with running(tmp_path, 1) as cluster:
        async with connect(cluster.servers, name="orderly") as client:
            await client.create("/closed", ephemeral=True)
            lease = client.lock("/lock").lease("orderly")
            await lease.acquire(ttl=10.0)
            await lease.create("/released")
            await lease.release()
            for number, name in enumerate(names):
                await client.lock(f"/lock-{number}").lease(name).acquire(ttl=1.0)
        await until(lambda: names[-1] in cluster.log(1).read_text())
        await cluster.kill(1)
        await cluster.start(1)
        async with connect(cluster.servers) as client:
            await client.sync()

    text = cluster.log(1).read_text()
    assert [text.count(name) for name in names] == [1] * len(names)
    assert "/closed" not in text
    assert "/released" not in text


def test_members_that_differ_are_named_in_an_error_that_the_guide_explains(caplog: pytest.LogCaptureFixture) -> None:
    EventLines(Settings(), "data").write(StatesDiffer(7, [MemberId(1), MemberId(3)]))

    (record,) = caplog.records
    assert record.levelno == logging.ERROR
    assert "members 1, 3 differs at index 7, and no majority agrees" in record.getMessage()
    assert "`no majority agrees`" in (ROOT / "coord/docs/guides/troubleshooting.md").read_text()


@pytest.mark.parametrize("how", [EndReason.EXPIRED, EndReason.REVOKED])
def test_long_and_hostile_texts_hide_no_other_znode(how: EndReason, caplog: pytest.LogCaptureFixture) -> None:
    lease = Lease(0x2A, 10_000, name="night-shift\nsession expired")
    paths = ("/" + "x" * 4000, *(f"/locks/{number}/{'0' * 32}__lock__0000000007" for number in range(9)))

    with caplog.at_level(logging.INFO):
        log_end(EndedLease(lease, how, len(paths), paths), 1_700_000_000_000)

    (record,) = caplog.records
    assert record.getMessage().isprintable()
    assert all(part in OneLine().format(record) for part in ("0x2a", "night-shift", how, "2023-11-14", *paths[1:]))
