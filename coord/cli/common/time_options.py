"""Options that name a moment in the past, such as --at. Their value is a zxid, a time, or a duration."""

import re
from contextlib import suppress
from datetime import UTC, datetime, time, timedelta
from typing import Final, overload

import click

from coord.admin import Admin, PastZnode
from coord.admin.history.pages import CLOCK_TOLERANCE, HistoryReader
from coord.admin.history.point_in_time import read_znodes
from coord.admin.history.results import from_epoch_ms
from coord.cli.common.exit_codes import ExitCode, Failure, checking_arguments
from coord.cli.common.formatting import duration
from coord.cli.common.parameters import Parsed, is_zxid, parse_zxid
from coord.cli.common.znode_documents import format_local_time, to_epoch_ms
from coord.server.configuration.durations import parse_duration
from coord_client import Client
from coord_protocol.printable import short_repr

FORMS: Final = "a zxid, a time such as 14:30 or 2025-03-01T14:30Z, or a duration such as 2h"

TypedMoment = int | datetime | time | timedelta
"""A moment as the user has typed it. A time of day and a duration depend on the cluster's present time."""

_is_time_of_day: Final = re.compile(r"[0-9]{1,2}:[0-9]{2}").match


def parse_moment(text: str) -> TypedMoment:
    """Parse a moment. A plain number is a zxid, so a duration needs a unit. Raises `ValueError`.

    >>> [str(parse_moment(text)) for text in ("26", "0x1a", "1h30m", "23:15Z")]
    ['26', '26', '1:30:00', '23:15:00+00:00']
    """
    if is_zxid(text):
        return parse_zxid(text)

    iso = re.sub(" UTC$", "Z", text)
    with suppress(ValueError, OverflowError):
        if _is_time_of_day(iso):
            has_two_digit_hour = iso[2] == ":"
            return time.fromisoformat(iso if has_two_digit_hour else f"0{iso}")
        if iso[-1:].isalpha():  # the unit of a duration, or the "Z" of a date and time
            with suppress(ValueError):
                return timedelta(seconds=parse_duration(iso.removesuffix(" ago")))
        return datetime.fromisoformat(iso)
    raise ValueError(f"{short_repr(text)}: expected {FORMS}")


def resolve_time(moment: datetime | time | timedelta, now: datetime) -> datetime:
    """Return the time that a moment names. A time without a zone is local, and a time of day is the latest such time.

    Raises `ValueError` if daylight saving time has skipped or repeated that local time.
    """
    if isinstance(moment, timedelta):
        return now - moment

    latest = now + CLOCK_TOLERANCE  # the time may have been printed from another member's estimate
    if isinstance(moment, time):
        today = latest.astimezone(moment.tzinfo).date()
        moment = datetime.combine(today, moment)
        if moment.astimezone(UTC) > latest:
            moment -= timedelta(days=1)

    # The two folds of a local time differ only while the clocks change for daylight saving time.
    first = moment.replace(fold=0).astimezone(UTC)
    second = moment.replace(fold=1).astimezone(UTC)
    if first > second:
        raise ValueError(f"the clocks have skipped {moment}; add the offset of the zone, as in 02:30+01")
    if first < second <= latest:
        raise ValueError(f"the clocks have shown {moment} twice; pass {format_time(first)} or {format_time(second)}")
    return first


moment_type: Final = Parsed("MOMENT", parse_moment)
at_option: Final = click.option("--at", type=moment_type, help=f"Read the state at a past moment: {FORMS}.")


@overload
async def resolve_moment(client: Client, path: str, option: str, moment: TypedMoment) -> int | datetime: ...
@overload
async def resolve_moment(
    client: Client, path: str, option: str, moment: TypedMoment | None
) -> int | datetime | None: ...
async def resolve_moment(client: Client, path: str, option: str, moment: TypedMoment | None) -> int | datetime | None:
    """Return the zxid or the time for the value of an option. Print it on stderr if the user may have meant another.

    Raises `Failure` for a moment in the future. `path`: the znode whose past the command reads.
    """
    if moment is None:
        return None
    found = await _convert_to_zxid_or_time(client, option, moment)
    # The bound itself is not needed; resolving it checks that the moment is valid.
    with checking_arguments():
        await HistoryReader(client).resolve_bound(path, option, found, may_be_future=option == "--until")
    return found


async def _convert_to_zxid_or_time(client: Client, option: str, moment: TypedMoment) -> int | datetime:
    """Return the zxid or the time for an option's value.

    A relative time counts from the cluster's clock, because this machine's clock may differ from the printed times.
    """
    if isinstance(moment, int):
        click.echo(f"note: {option} is zxid {moment}", err=True)
        return moment

    status = await Admin(client).status()
    now = from_epoch_ms(status.history.now_ms)
    try:
        found = resolve_time(moment, now)
    except (ValueError, OverflowError) as error:
        raise Failure(f"{option}: {error}", ExitCode.USAGE) from None

    is_unambiguous = isinstance(moment, datetime) and moment.tzinfo is not None
    if not is_unambiguous:
        note = f"note: {option} is {format_time(found)}"
        if found <= now:
            age = now - found
            note += f", {duration(age.total_seconds())} ago"
        click.echo(note, err=True)
    return found


def format_time(moment: datetime) -> str:
    """Format a time like `format_local_time`."""
    return format_local_time(to_epoch_ms(moment))


async def read_past(
    client: Client, path: str, at: TypedMoment, *, recursive: bool = False, needs_data: bool = False
) -> dict[str, PastZnode]:
    """Return a znode or a subtree as it was at a moment. Raises `Failure` if `path` did not exist."""
    moment = await resolve_moment(client, path, "--at", at)
    znodes = await read_znodes(
        HistoryReader(client), path, moment, recursive=recursive, with_acls=False, needs_data=needs_data
    )
    if path not in znodes:
        raise did_not_exist(path)
    return znodes


def did_not_exist(path: str) -> Failure:
    return Failure(f"{path}: did not exist at that moment; `coord history` shows when it existed", ExitCode.NO)
