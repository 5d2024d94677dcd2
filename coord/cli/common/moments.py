"""Moments of the past as the values of options: a zxid, a time, or a duration."""

import re
from contextlib import suppress
from datetime import UTC, datetime, time, timedelta
from typing import Final

import click

from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.common.parameters import Parsed, is_zxid, parse_zxid
from coord.cli.common.znode_documents import iso_time
from coord.server.configuration.durations import parse_duration
from coord_client import Client, Moment, PastZnode

FORMS: Final = "a zxid, a time such as 14:30 or 2025-03-01T14:30Z, or a duration such as 2h"

_TIME_OF_DAY: Final = re.compile(r"[0-9]{1,2}:[0-9]{2}").match


def parse_moment(text: str, now: datetime) -> int | datetime:
    """Parse a moment. `now` has a time zone. Raises `ValueError`.

    A plain number is a zxid, so a duration needs a unit. A time without a zone is local. A time of day is the latest
    such time up to `now`. A duration becomes a time, so that all queries of a command mean the same moment.

    >>> now = datetime.fromisoformat("2025-03-01T09:00Z")
    >>> [str(parse_moment(text, now)) for text in ("26", "0x1a", "1h30m", "23:15Z")]
    ['26', '26', '2025-03-01 07:30:00+00:00', '2025-02-28 23:15:00+00:00']
    """
    if is_zxid(text):
        return parse_zxid(text)
    with suppress(ValueError, OverflowError):
        if _TIME_OF_DAY(text):
            return _latest(time.fromisoformat(text if text[2] == ":" else f"0{text}"), now)
        if text[-1:].isalpha():
            with suppress(ValueError):
                return now - timedelta(seconds=parse_duration(text.removesuffix(" ago")))
        return datetime.fromisoformat(text).astimezone(UTC)
    raise ValueError(f"{text!r}: expected {FORMS}")


def _latest(time_of_day: time, now: datetime) -> datetime:
    today = now.astimezone(time_of_day.tzinfo).date()
    moment = datetime.combine(today, time_of_day).astimezone(UTC)
    return moment if moment <= now else datetime.combine(today - timedelta(days=1), time_of_day).astimezone(UTC)


moment_type: Final = Parsed("MOMENT", lambda text: parse_moment(text, datetime.now(UTC)))
at_option: Final = click.option("--at", type=moment_type, help=f"Read the past, at {FORMS}.")


def format_time(moment: datetime) -> str:
    """Format a time like `iso_time`, so that the options for moments accept it."""
    return iso_time(round(moment.timestamp() * 1000))


async def read_past(client: Client, path: str, at: Moment) -> PastZnode:
    """Return one znode as it was at a moment. Raises `Failure` if it did not exist."""
    if (znode := (await client.history.read(path, at=at)).get(path)) is None:
        raise did_not_exist(path)
    return znode


def did_not_exist(path: str) -> Failure:
    return Failure(f"{path}: did not exist at that moment; `coord history` shows when it existed", ExitCode.NO)
