"""The request that reads quotas and their use.

The system znodes do not show the overhead, and a closed root hides them from applications. This request shows an
application the quota of each subtree that it may read.
"""

from typing import Annotated, Final

from coord.core.frontend import reply_encoding
from coord.core.frontend.request import BODY, Caller
from coord.core.frontend.visibility import Viewer
from coord.core.limits import Limit
from coord.core.state.machine import Machine
from coord.core.state.znodes.acl import READ, permits
from coord.core.state.znodes.quotas import LIMITS, QUOTA_PATH
from coord_protocol.extensions.quotas import QuotaRecord, ReadQuotasRequest, ReadQuotasResponse

MAX_PAGE_QUOTAS: Final[Annotated[int, Limit(smallest=1)]] = 200
"""Number of quotas that one page checks: two or three milliseconds of work."""


def read_quotas(machine: Machine, caller: Caller, xid: int, frame: bytes) -> bytes:
    """Return the reply to readQuotas."""
    request = ReadQuotasRequest.decode(frame, BODY)
    page = _build_page(machine, caller, request.path or "/", max(0, request.skip))
    return reply_encoding.ok(xid, machine.applied_index, page.encode())


def _build_page(machine: Machine, caller: Caller, path: str, skip: int) -> ReadQuotasResponse:
    """Return one page of the quotas above, at and below `path` that the client may see."""
    quotas = machine.indexes.quotas
    viewer = Viewer.of(caller, machine.znodes)

    if quotas is None:
        return ReadQuotasResponse([], 0, is_filtered=False)

    above = quotas.containing(path)
    prefix = path.removesuffix("/") + "/"
    subtrees = sorted({*above, *(subtree for subtree in quotas.limits if subtree.startswith(prefix))})

    records: list[QuotaRecord] = []
    is_filtered = False
    for position, subtree in enumerate(subtrees[skip:], skip):
        if position == skip + MAX_PAGE_QUOTAS or viewer.is_spent:
            return ReadQuotasResponse(records, position, is_filtered)
        if subtree in above:  # the client has named this path, so it need not be able to list the ancestors
            may_read = subtree in machine.znodes and permits(machine.znodes[subtree].acl, READ, caller.identities)
        else:
            may_read = subtree in machine.znodes and viewer.sees_data(subtree)
        if may_read or viewer.sees_data(QUOTA_PATH + subtree + LIMITS):
            records.append(QuotaRecord(subtree, *quotas.limits[subtree], *quotas.usage(subtree)))
        else:
            is_filtered = True
    return ReadQuotasResponse(records, 0, is_filtered)
