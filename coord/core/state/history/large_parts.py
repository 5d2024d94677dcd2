"""The large parts of recorded changes: long values, and long ACLs. They are dropped before any change is removed.

Without its large parts, a change still says who has created, written or deleted which znode, and when. A dropped value
leaves its length. A dropped ACL leaves `DROPPED_ACL`, so only operators see the changes that this ACL has protected.

A short request can cause large parts: it can delete a long value, or write below a long ACL. The rest of a change is
about as long as its request.
"""

from collections.abc import Sequence
from typing import Annotated, Final

from msgspec.structs import replace

from coord.core.limits import Limit
from coord.core.state.history.changes import Access, Data, HistorySegment, RecordedChange, Row
from coord.core.state.znodes.acl import Acl, count_acl_memory
from coord_protocol.extensions.history import DROPPED_ACL

MAX_SMALL_BYTES: Final[Annotated[int, Limit(smallest=1)]] = 512
"""Length of the longest value that stays as long as its change. The names of holders are shorter."""

KEPT_ACL_BYTES: Final = 8192
KEPT_ACL_BYTES_PER_CHANGE: Final = 512
"""Memory of the ACLs that stay with a segment: about 30 entries, and two more entries for each change."""

LargeValue = tuple[int, bool, bytes]
"""The index of a row, whether the row's write has replaced the value, and the value."""


def split_values(segment: HistorySegment) -> tuple[list[Row], list[LargeValue]]:
    """Return the rows of a segment in memory with lengths instead of their large values, and these values."""
    rows = list(segment.rows)
    if segment.max_data_bytes <= MAX_SMALL_BYTES:  # the search would add 2 % to a pipelined write (measured)
        return rows, []
    large: list[LargeValue] = []
    for index, row in enumerate(rows):
        if isinstance(data := row.data, bytes) and len(data) > MAX_SMALL_BYTES:
            large.append((index, False, data))
        if row.replaced and isinstance(data := row.replaced[0], bytes) and len(data) > MAX_SMALL_BYTES:
            large.append((index, True, data))
    for index, is_old, value in large:
        rows[index] = with_value(rows[index], len(value), is_old=is_old)
    return rows, large


def with_value(row: Row, data: Data, *, is_old: bool) -> Row:
    """Return a row with another value, or with another replaced value."""
    if is_old and row.replaced:
        return replace(row, replaced=(data, *row.replaced[1:]))
    return replace(row, data=data)


def long_acls(acls: Sequence[Acl], changes: int) -> dict[int, Acl]:
    """Return the large parts among the distinct ACLs of a segment, by their indexes. The shortest ACLs stay."""
    free_bytes = KEPT_ACL_BYTES + KEPT_ACL_BYTES_PER_CHANGE * changes
    found = {}

    for memory, index in sorted((count_acl_memory(acl), index) for index, acl in enumerate(acls)):
        free_bytes -= memory
        if free_bytes < 0:
            found[index] = acls[index]
    return found


def drop_large_parts(segment: HistorySegment) -> None:
    """Drop the large parts of a closed segment in memory, and lower its `memory`."""
    rows, values = split_values(segment)
    rows_with_acls = [(index, row) for index, row in enumerate(rows) if isinstance(row, RecordedChange) and row.access]
    acls = {id(acl): acl for _, row in rows_with_acls for _, acl in ((0, row.acl), *row.ancestor_acls)}
    dropped = {id(acl): acl for acl in long_acls([*acls.values()], len(rows)).values()}

    def replace_if_dropped(acl: Acl) -> Acl:
        return DROPPED_ACL if id(acl) in dropped else acl

    if dropped:
        for index, row in rows_with_acls:
            ancestor_acls = tuple((length, replace_if_dropped(acl)) for length, acl in row.ancestor_acls)
            rows[index] = replace(row, access=Access(replace_if_dropped(row.acl), ancestor_acls))

    segment.rows = rows
    segment.memory -= sum(len(value) for _, _, value in values) + sum(map(count_acl_memory, dropped.values()))
