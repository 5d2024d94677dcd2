"""The use of quotas, for `coord quota`, `coord doctor` and `coord top`."""

from typing import NamedTuple

from coord.admin.requests import call_extension
from coord.core.state.znodes.quotas import Quota, QuotaUse
from coord.core.state.znodes.sizes import Size
from coord_client import Client
from coord_protocol.extensions.quotas import ReadQuotasRequest, ReadQuotasResponse
from coord_protocol.requests import OpCode


class QuotaListing(NamedTuple):
    """The quotas that a client may see."""

    quotas: list[QuotaUse]
    """The quotas, sorted by path."""

    is_filtered: bool
    """Whether ACLs hide further quotas."""


async def read_quotas(client: Client) -> QuotaListing:
    """Return the quotas at, above and below the client's chroot. Raises `ExtensionUnavailable` on ZooKeeper.

    This takes one request per 200 quotas. The paths are those on the server, so they include the chroot.
    """
    found: dict[str, QuotaUse] = {}
    root = client.session.chroot.to_server("/")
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
