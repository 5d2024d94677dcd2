"""The options that `coord lock` and `coord lease acquire` share. Unlike `run_options`, they do not need Unix."""

from typing import Final, Literal, get_args

import click

from coord.cli.common.parameters import Duration
from coord_protocol.locks import MAX_PERMITS

Layout = Literal["kazoo", "curator"]

# Seconds allowed for connecting, however short --timeout is. Even a healthy cluster may have servers that do not
# answer, and each of them costs half a second.
MIN_CONNECT_TIMEOUT: Final = 2.0

shared_option = click.option(
    "--shared", is_flag=True, help="Share the lock with other --shared holders; by default it is exclusive."
)
permits_option = click.option(
    "--permits", type=click.IntRange(1, MAX_PERMITS), default=1, show_default=True,
    help="Maximum number of holders. All contenders should use the same number.",
)  # fmt: skip
wait_timeout_option = click.option(
    "--timeout", type=Duration(min=0),
    help="Seconds to wait for the lock; 0 for a try-lock, which does not wait. Also limits the time to find a server, "
    f"but not to less than {MIN_CONNECT_TIMEOUT:g} s.",
)  # fmt: skip
layout_option = click.option(
    "--layout", type=click.Choice(get_args(Layout)), default="kazoo", show_default=True,
    help="Naming scheme of the znodes. Use curator to share the lock with Curator's InterProcessMutex or go-zookeeper.",
)  # fmt: skip


def check_lock_mode(layout: Layout, *, shared: bool, permits: int) -> None:
    """Raise `click.UsageError` if --layout, --shared and --permits contradict each other."""
    if permits > 1 and shared:
        raise click.UsageError("a semaphore has no shared holders: leave out --shared or --permits")
    if permits > 1 and layout == "curator":
        raise click.UsageError("Curator's InterProcessMutex has no permits: leave out --permits or --layout")
    if shared and layout == "curator":
        raise click.UsageError("Curator's InterProcessMutex has no shared holders: leave out --shared or --layout")
