"""The values of --at, --since and --until."""

import time
from collections.abc import Iterator
from datetime import datetime, timedelta

import pytest

from coord.cli.common.moments import format_time, parse_moment
from tests.cli.commands import Shell

NOW = datetime.fromisoformat("2025-03-30T08:00Z")
"""10:00 in Berlin, on the day on which its summer time begins."""


@pytest.fixture(autouse=True)
def in_berlin() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("9:30", "2025-03-30T07:30Z"),
        ("09:30:15", "2025-03-30T07:30:15Z"),
        ("23:15", "2025-03-29T22:15Z"),
        ("23:15Z", "2025-03-29T23:15Z"),
        ("2025-03-01", "2025-02-28T23:00Z"),
        ("2025-03-01 14:30", "2025-03-01T13:30Z"),
        ("2025-03-01T14:30:00+09:00", "2025-03-01T05:30Z"),
        (format_time(NOW + timedelta(milliseconds=123)), "2025-03-30T08:00:00.123Z"),
    ],
)
def test_time_without_a_zone_is_local_and_time_of_day_is_in_the_past(text: str, expected: str) -> None:
    assert parse_moment(text, NOW) == datetime.fromisoformat(expected)


def test_number_is_a_zxid_and_duration_has_a_unit() -> None:
    parsed = [parse_moment(text, NOW) for text in ("120", "010", "0x1d", "1d", "120s", "2h ago")]

    assert parsed == [120, 10, 29, NOW - timedelta(days=1), NOW - timedelta(minutes=2), NOW - timedelta(hours=2)]


@pytest.mark.parametrize("text", ["", "-1", "1.5", "25:00", "soon", "0x", "9" * 20, "0001-01-01", "9000-01-01", "999y"])
def test_invalid_or_future_moment_is_a_usage_error(text: str, coord_address: str) -> None:
    assert Shell(coord_address).ask("get", "/", f"--at={text}").code == 2
