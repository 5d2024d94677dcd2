"""The checks before a caller may ask for a lock: of its arguments, and of the locks that it holds already."""

from math import inf

from coord_client._grants.context import current_holder
from coord_client._grants.grant import max_margin_share
from coord_client._operations.base_client import BaseClient
from coord_protocol.arguments import require_seconds
from coord_protocol.locks import UNLIMITED, parse_permits


def require_margin(client: BaseClient, margin: float) -> None:
    """Raise `ValueError` if the margin, in seconds, does not fit the client's session timeout."""
    require_seconds(margin=margin)
    if margin == 0:
        return
    if not 0 < margin < inf:
        raise ValueError(f"invalid margin of {margin:g} s: it must be finite and not negative")

    timeout = client.session.timeout
    max_share = max_margin_share(client.session.options.drift)
    needed_timeout = round(margin / max_share, 3)  # servers grant whole milliseconds
    if needed_timeout > timeout:
        raise ValueError(
            f"invalid margin of {margin:g} s: with a session timeout of {timeout:g} s it must be from 0 to "
            f"{max_share * timeout:g} s; it needs session_timeout={needed_timeout:g}, and servers that grant that "
            "timeout"
        )


def require_max_hold(max_hold: float | None) -> None:
    """Raise `TypeError` or `ValueError` if `max_hold` is invalid."""
    if max_hold is None:
        return
    require_seconds(max_hold=max_hold)
    if not max_hold > 0:
        raise ValueError(f"max_hold is {max_hold}; pass a positive number of seconds, or None")


def require_free_permit(client: BaseClient, path: str, permits: int = 1, timeout: float | None = None) -> None:
    """Raise `RuntimeError` if the current task or thread could deadlock by asking again for a lock that it holds.

    Only a semaphore may be acquired again, while the caller's `with` blocks hold fewer than all of its permits. Permits
    from `acquire` do not count, because a dispatcher hands them to other tasks or threads. A caller that keeps them all
    waits for ever, as with `threading.Semaphore`.

    A call with a timeout may wait for the caller's earlier `acquire`. That lock can belong to an earlier request of a
    thread pool, which has left the release to another thread.
    """
    holder = current_holder()
    znodes = client.session.grants.holders.get((path, holder))
    if not znodes:
        return
    if permits not in (1, UNLIMITED):
        latest_znode, latest = next(reversed(znodes.items()))
        max_open_blocks = len(znodes) if latest.work.callers_in_block else len(znodes) - 1
        if max_open_blocks < permits and parse_permits(latest_znode) == permits:
            return  # a further permit of the same semaphore, which needs no search of the caller's earlier permits

    grants = client.session.grants.find_held(path, holder)
    waits_forever = timeout in (None, inf)
    held_znodes = [znode for znode, grant in grants.items() if waits_forever or grant.work.callers_in_block]
    if not held_znodes:
        return

    wants_to_read = permits == UNLIMITED
    open_blocks = sum(1 for grant in grants.values() if grant.work.callers_in_block)
    holds_all_permits = permits == 1 or open_blocks >= permits
    holds_other_kind = parse_permits(held_znodes[0]) != permits
    if wants_to_read or holds_all_permits or holds_other_kind:
        remedy = "release it first"
        if not open_blocks:
            remedy += ", or pass a finite timeout if another task or thread releases the result of `acquire`"
        raise RuntimeError(f"{path}: this task or thread holds it already, and it is not reentrant; {remedy}")
