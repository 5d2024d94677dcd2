"""Apply the user's chroot to the paths in cluster-wide replies, such as the list of leases."""

from collections.abc import Iterable

from coord_protocol.paths import is_within


def within_chroot(paths: Iterable[str], chroot: str) -> list[str]:
    """Return paths on the server as the user must type them. Paths outside of the chroot are left out.

    >>> within_chroot(["/shop/jobs", "/shop", "/shopping"], "/shop"), within_chroot(["/shop"], "")
    (['/jobs', '/'], ['/shop'])
    """
    if chroot:
        paths = [path for path in paths if is_within(path, chroot)]
    return [path.removeprefix(chroot) or "/" for path in paths]
