"""The list of quotas, with their limits and their usage."""

from coord_protocol.jute import Record, boolean, int32, int64, pathname, ustring


class ReadQuotasRequest(Record):
    """Read one page of the quotas at, above and below `path`.

    `skip`: `ReadQuotasResponse.next` of the previous page, or 0 for the first page. If quotas are added or removed
    between two pages, a quota may be repeated or left out.
    """

    path: pathname
    skip: int32


class QuotaRecord(Record):
    """The soft limits, hard limits and current usage of the subtree `path`. A limit that is not set is -1."""

    path: ustring
    soft_znodes: int64
    soft_data_bytes: int64
    hard_znodes: int64
    hard_data_bytes: int64
    znodes: int64
    data_bytes: int64
    overhead_bytes: int64


class ReadQuotasResponse(Record):
    """One page of quotas, sorted by path. `next` is the position of the next page, or 0 after the last page.

    `is_filtered`: whether ACLs hide a quota. A client sees a quota if it may read the quota's system znode, or the
    root of the subtree. For a subtree below the request's path, it must also be allowed to list all ancestors.
    """

    quotas: list[QuotaRecord]
    next: int32
    is_filtered: boolean
