"""Znodes in the form that `--json` prints; all commands use the same keys."""

import base64
from datetime import datetime
from typing import Any

from coord_client import Stat
from coord_protocol.printable import printable_time


def format_iso_time(milliseconds: int) -> str:
    """Format a time for JSON: as UTC with milliseconds.

    >>> format_iso_time(1_700_000_000_123)
    '2023-11-14T22:13:20.123Z'
    """
    return printable_time(milliseconds).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def format_local_time(milliseconds: int) -> str:
    """Format a time for people: in the local zone, and with the zone's offset, so that it names one moment anywhere."""
    return printable_time(milliseconds).astimezone().isoformat(timespec="milliseconds").replace("+00:00", "Z")


def to_epoch_ms(time: datetime) -> int:
    """Return a time in ms since 1970."""
    return round(time.timestamp() * 1000)


def format_id(lease_id: int) -> str:
    """Format the id of a lease or session as unsigned hexadecimal.

    ZooKeeper's ids can have the highest bit set, which makes them negative on the wire.

    >>> format_id(26), format_id(-1)
    ('0x1a', '0xffffffffffffffff')
    """
    return f"{lease_id % 2**64:#x}"


def stat_document(stat: Stat, ttl_ms: int | None = None) -> dict[str, Any]:
    """Return a znode's metadata under ZooKeeper's field names, with ctime and mtime also as text, and any TTL."""
    document = stat._asdict() | {"created": format_iso_time(stat.ctime), "modified": format_iso_time(stat.mtime)}
    if ttl_ms is not None:
        document["ttl_ms"] = ttl_ms
    return document


def data_document(data: bytes) -> dict[str, str]:
    """Return znode data for JSON: as text if the data is valid UTF-8, and otherwise in base64.

    >>> data_document(b"on"), data_document(b"\\xff")
    ({'data': 'on', 'encoding': 'utf-8'}, {'data': '/w==', 'encoding': 'base64'})
    """
    try:
        return {"data": data.decode(), "encoding": "utf-8"}
    except UnicodeDecodeError:
        return {"data": base64.b64encode(data).decode(), "encoding": "base64"}
