"""The options that `coord lock` and `coord lease acquire` share. Unlike `coord.cli.locks`, they do not need Unix."""

from typing import Final, Literal, get_args

import click

from coord.cli.common.parameters import Duration

Layout = Literal["kazoo", "curator"]

# Seconds allowed for connecting, however short --timeout is. Even a healthy cluster may have servers that do not
# answer, and each of them costs half a second.
MIN_CONNECT_TIMEOUT: Final = 2.0

shared_option = click.option(
    "--shared", is_flag=True, help="Share the lock with other --shared holders; by default it is exclusive."
)
wait_timeout_option = click.option(
    "--timeout", type=Duration(min=0),
    help="Seconds to wait for the lock; 0 for a try-lock, which does not wait. Also limits the time to find a server, "
    f"but not to less than {MIN_CONNECT_TIMEOUT:g} s.",
)  # fmt: skip
layout_option = click.option(
    "--layout", type=click.Choice(get_args(Layout)), default="kazoo", show_default=True,
    help="Naming scheme of the znodes. Use curator to share the lock with Curator's InterProcessMutex or go-zookeeper.",
)  # fmt: skip


def check_layout(layout: Layout, *, shared: bool) -> None:
    """Raise `click.UsageError` if --layout contradicts --shared."""
    if shared and layout == "curator":
        raise click.UsageError("Curator's InterProcessMutex has no shared holders: leave out --shared or --layout")
