"""The use of quotas, for `coord quota`, `coord doctor` and `coord top`."""

import shlex
from contextlib import suppress
from typing import Final, NamedTuple

from coord.admin.operators import is_application
from coord.admin.requests import call_extension
from coord.core.state.znodes.acl import OPEN, inherit
from coord.core.state.znodes.applications import record_of
from coord.core.state.znodes.quotas import MAX_LIMIT, OVERHEAD_BYTES_PER_ZNODE, Quota, QuotaUse
from coord.core.state.znodes.sizes import Size, count_overhead
from coord_client import Client
from coord_protocol.errors import NoAuth, NoNode
from coord_protocol.extensions.quotas import ReadQuotasRequest, ReadQuotasResponse
from coord_protocol.paths import is_within
from coord_protocol.requests import OpCode

PATH_LENGTH: Final = 200  # characters; the paths for which `OVERHEAD_BYTES_PER_ZNODE` is meant
QUEUE_MAY_STALL: Final = "long ACLs or paths can fill this quota's overhead, and a full queue then cannot drain"


class QuotaListing(NamedTuple):
    """The quotas that a client may see."""

    quotas: list[QuotaUse]
    """The quotas, sorted by path."""

    is_filtered: bool
    """Whether ACLs hide further quotas."""


async def read_quotas(client: Client, path: str = "/") -> QuotaListing:
    """Return the quotas at, above and below `path`. Raises `ExtensionUnavailable` on ZooKeeper.

    This takes one request per 200 quotas. The paths are those on the server, so they include the chroot.
    """
    found: dict[str, QuotaUse] = {}
    root = client.session.chroot.to_server(path)
    skip = 0
    is_filtered = False
    while True:
        answer = await call_extension(client.session, OpCode.READ_QUOTAS, ReadQuotasRequest(root, skip).encode())
        page = ReadQuotasResponse.decode(answer)
        for record in page.quotas:
            quota = Quota(record.soft_znodes, record.soft_data_bytes, record.hard_znodes, record.hard_data_bytes)
            used = Size(record.znodes, record.data_bytes, record.overhead_bytes)
            found[record.path] = QuotaUse(record.path, quota, used)
        is_filtered |= page.is_filtered

        is_last_page = page.next <= skip
        if is_last_page:
            return QuotaListing(sorted(found.values()), is_filtered)
        skip = page.next


async def advise_on_overhead(client: Client, use: QuotaUse) -> str | None:
    """Return the command that gives a quota enough overhead to drain a full queue, or None if it has enough.

    The claim of an item is exempt from the quota only up to `OVERHEAD_BYTES_PER_ZNODE`. With larger znodes, the limit
    for the number of znodes must therefore be reached before the limit for the overhead.
    """
    quota, used = use.quota, use.used
    if not quota.is_hard:
        return None

    chroot = client.session.chroot
    path = chroot.to_client(use.path) if is_within(use.path, chroot.to_server("/")) else "/"
    acl = passed_on = OPEN
    with suppress(NoAuth, NoNode):
        entries, _ = await client.get_acl(path)
        acl = tuple(entries)
        # The znodes of an application inherit nothing.
        if not is_application(client.session) and not await client.exists(record_of(use.path.split("/")[1])):
            passed_on = inherit(acl)
    below_root = used.overhead_bytes - count_overhead(use.path, acl)
    average = below_root // max(used.znodes - 1, 1)  # shows the ACLs further down
    per_znode = max(count_overhead("/" * PATH_LENGTH, passed_on), average)

    fitting = quota.max_overhead_bytes // per_znode
    if per_znode <= OVERHEAD_BYTES_PER_ZNODE or 0 <= quota.hard_znodes < fitting:
        return None
    znodes = quota.hard_znodes if quota.hard_znodes >= 0 else max(fitting, used.znodes)
    # Each item may also get a znode for its error. The overhead that every quota allows is left for the claims.
    needed = max(znodes * (2 * per_znode - OVERHEAD_BYTES_PER_ZNODE), quota.hard_data_bytes, 2 * used.data_bytes)
    return f"coord quota set {shlex.quote(use.path)} --max-znodes {znodes} --max-bytes {min(needed, MAX_LIMIT)}"
