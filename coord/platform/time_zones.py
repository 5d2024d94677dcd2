"""Time zones as the variable TZ names them."""

import os
import re
from datetime import UTC, datetime, timedelta
from typing import Final
from zoneinfo import ZoneInfo

LOCAL_ZONE_FILE: Final = "/etc/localtime"

_POSIX_UTC: Final = re.compile(r"(([A-Za-z]{3,}|<[\w+-]+>)[+-]?0+(:00){0,2})?|UTC|GMT")


def read_machine_zone() -> str:
    """Return this machine's time zone as a value of TZ."""
    return os.environ.get("TZ", LOCAL_ZONE_FILE if os.path.exists(LOCAL_ZONE_FILE) else "UTC")


def is_utc(zone: str) -> bool:
    """Return whether a value of TZ is known to mean UTC throughout the coming year.

    >>> [is_utc(zone) for zone in ("Etc/UTC", "UTC0", "", "Europe/London", "GMT0BST", "CET-1")]
    [True, True, True, False, False, False]
    """
    zone = zone.removeprefix(":")
    if _POSIX_UTC.fullmatch(zone):
        return True
    rules = _load(zone)
    now = datetime.now(UTC)
    return rules is not None and not any((now + timedelta(weeks=n)).astimezone(rules).utcoffset() for n in range(54))


def find_zone_name(zone: str) -> str | None:
    """Return the name in the time zone database of a value of TZ; None if that is unknown.

    >>> find_zone_name(":/usr/share/zoneinfo/Asia/Tokyo"), find_zone_name("CET-1")
    ('Asia/Tokyo', None)
    """
    name = zone.removeprefix(":")
    if os.path.isabs(name):
        name = os.path.realpath(name).rpartition("/zoneinfo/")[2]
    return name if not os.path.isabs(name) and _load(name) else None


def _load(zone: str) -> ZoneInfo | None:
    try:
        if not os.path.isabs(zone):
            return ZoneInfo(zone)
        if os.path.isfile(zone):
            with open(zone, "rb") as file:
                return ZoneInfo.from_file(file)
    except KeyError, ValueError, OSError, ImportError, TypeError:  # the name becomes a path or a module of tzdata
        pass
    return None
