"""Paths in the replies that cover the whole cluster, such as the list of leases, for a user with a chroot."""

from collections.abc import Iterable

from coord_protocol.paths import is_within


def within_chroot(paths: Iterable[str], chroot: str) -> list[str]:
    """Return paths on the server as the user must type them. Paths outside of the chroot are left out.

    >>> within_chroot(["/shop/jobs", "/shop", "/shopping"], "/shop"), within_chroot(["/shop"], "")
    (['/jobs', '/'], ['/shop'])
    """
    return [path.removeprefix(chroot) or "/" for path in paths if not chroot or is_within(path, chroot)]
