"""Base class for reads of znodes that are not, or not only, in the main tree."""

from coord.replica.frontend.connection import Connection
from coord.replica.frontend.reads import Find, Reads


class OtherReads(Reads):
    """Subclasses define `find`, which returns the znode that clients see."""

    def __init__(self, reads: Reads) -> None:
        """`reads`: answers requests that read only the main tree."""
        super().__init__(reads._machine, reads._watches, reads.status, reads._max_reply, reads._on_event)

    def _get_data(self, connection: Connection, xid: int, frame: bytes, find: Find | None = None) -> bytes:
        return super()._get_data(connection, xid, frame, find or self.find)
