"""A replica shows only true states if the servers keep no history on their disks, and little history in memory."""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

import pytest
import trio

from coord.testing.local.cluster import running
from coord_client import Draft, Replicated, connect
from coord_protocol.errors import HistoryCompacted
from tests.waiting import WAIT_TIMEOUT, until

pytestmark = [pytest.mark.ci, pytest.mark.e2e, pytest.mark.timeout(120)]

SHORT_HISTORY: Final = ("--history-max-bytes", "0", "--history-memory-bytes", "20000")
"""Options for a history of about 30 changes."""

RECORDS: Final = 5


def state_after(steps: int) -> dict[str, int]:
    return {str(key): steps for key in range(steps, steps + RECORDS)}


def step(draft: Draft[int]) -> None:
    """Delete one record, create one, and write all others."""
    state = state_after(max(draft.values(), default=0) + 1)
    draft.clear()
    draft.update(state)


async def observe(replica: Replicated[int], seen: list[Mapping[str, int]]) -> None:
    async with replica.changes() as changes:
        async for _ in changes:
            seen.append(dict(replica.snapshot()))


async def take_steps(replica: Replicated[int], count: int) -> None:
    for _ in range(count):
        await replica.update(step)


async def test_replica_stays_consistent_across_a_gap_and_a_restart(tmp_path: Path) -> None:
    seen: list[Mapping[str, int]] = []
    async with (
        running(tmp_path, options=SHORT_HISTORY) as cluster,
        connect(cluster.address(1), session_timeout=30) as reading,
        connect(f"{cluster.address(2)},{cluster.address(3)}", session_timeout=30) as writing,
        writing.replicated("/records", int) as writer,
    ):
        await take_steps(writer, 1)
        await reading.sync()
        async with reading.replicated("/records", int) as reader, trio.open_nursery() as nursery:
            nursery.start_soon(observe, reader, seen)
            await take_steps(writer, 9)
            await reader.sync(timeout=WAIT_TIMEOUT)
            position = reading.session.last_zxid

            await cluster.kill(1)
            await until(lambda: not reader.is_live)
            await take_steps(writer, 50)
            assert dict(reader.snapshot()) == state_after(10)

            await cluster.start(1)
            await take_steps(writer, 20)  # while the reader loads
            await reader.wait(lambda snapshot: dict(snapshot) == state_after(80), timeout=WAIT_TIMEOUT)
            with pytest.raises(HistoryCompacted):  # the reader cannot have resumed
                async with reading.watch("/records", recursive=True, after=position) as changes:
                    await anext(changes)

            for member in cluster.members:
                await cluster.kill(member)
            await until(lambda: not reader.is_live and not writer.is_live)
            await cluster.start()
            await until(lambda: reader.is_live and writer.is_live)
            await take_steps(reader, 10)
            await take_steps(writer, 10)
            await until(lambda: seen[-1] == state_after(100))
            assert reader.is_live
            nursery.cancel_scope.cancel()

    steps = [max(state.values(), default=0) for state in seen]
    assert seen == [state_after(each) for each in steps]
    assert steps == sorted(steps)
