"""Reader processes in `coord top`."""

from dataclasses import replace

import pytest

from coord.cli.tui.history import Rates
from coord.cli.tui.screen import Screen
from coord.cli.tui.view import view
from coord_protocol.status import ReaderState, RequestCounts, ServerStatus
from tests.statuses import LEADER, READER
from tests.tui.scene import model
from tests.tui.test_frames import USUAL, check


def busy(uptime_s: float, reported_s: float, state: ReaderState = ReaderState.SERVING) -> ServerStatus:
    """Return the status of a member with 100 requests per second, whose reader has 1,000."""
    reader = replace(READER, state=state, reported_s=reported_s, requests=round(1000 * reported_s))
    requests = RequestCounts(received=round(100 * uptime_s) + reader.requests, sent=0, outstanding=0)
    return replace(LEADER, uptime_s=uptime_s, requests=requests, readers=(reader,))


def test_rate_does_not_depend_on_the_age_of_reports() -> None:
    rates = Rates()

    for status in busy(1, 1), busy(2, 1.75), busy(3, 3), busy(3.1, 3), busy(4, 3, ReaderState.LAGGING):
        rates.add(status)

    assert list(rates.requests)[1:] == pytest.approx([1100, 1100, 1100, 100])


def test_readers_with_trouble_come_first_if_there_is_no_room_for_all() -> None:
    readers = (
        *(replace(READER, number=number) for number in (1, 2, 3)),
        replace(READER, number=4, state=ReaderState.LAGGING, lag_ms=1500),
        replace(READER, number=5, state=ReaderState.RESTARTING, pid=None, restarts=2),
    )
    seen = model()
    first, *others = seen.members
    assert first.status is not None
    first = replace(first, status=replace(first.status, readers=readers), reader_requests={1: 1200.0})

    check(view(replace(seen, members=[first, *others]), Screen(), USUAL), "readers")
