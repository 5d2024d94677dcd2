"""The line with which `coord lock` and `coord lease acquire` explain why they wait."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Final

import click
import trio

from coord.cli.common.formatting import duration
from coord_client import Contender, Lock
from coord_protocol.errors import CoordError
from coord_protocol.exception_groups import raising_first_error

REPORT_DELAY: Final = 2.0  # seconds; a shorter wait costs no request
MAX_NAMED_HOLDERS: Final = 3  # a lock can have thousands of readers


@asynccontextmanager
async def reporting_holders(lock: Lock) -> AsyncIterator[trio.CancelScope]:
    """Print the lock's holders once if the block takes long. Cancel the yielded scope to prevent that."""
    scope = trio.CancelScope()

    async def report() -> None:
        with scope:
            await trio.sleep(REPORT_DELAY)
            try:
                holders = await lock.holders()
            except CoordError:  # for example, an ACL hides the holder
                holders = []
            click.echo(f"{lock.path}: waiting for the lock, held by {_describe_holders(holders)}", err=True)

    with raising_first_error():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(report)
            yield scope
            scope.cancel()


def _describe_holders(holders: Sequence[Contender]) -> str:
    """Name the first holders, with the remaining times of their fixed-time leases.

    >>> _describe_holders([Contender("ci", 1, "/l/a", 1, remaining=75), *[Contender("web", 2, "/l/b", 2)] * 4])
    "'ci' (1m15s remaining), 'web', 'web', 2 more"
    """
    descriptions = []
    for holder in holders[:MAX_NAMED_HOLDERS]:
        description = repr(holder.name) if holder.name else "another client"
        if holder.remaining is not None:
            description += f" ({duration(holder.remaining)} remaining)"
        descriptions.append(description)
    if len(holders) > MAX_NAMED_HOLDERS:
        descriptions.append(f"{len(holders) - MAX_NAMED_HOLDERS} more")
    return ", ".join(descriptions) or "another client"
