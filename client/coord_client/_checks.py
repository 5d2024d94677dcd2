"""Transaction operations that change nothing: checks of znodes, and the fences of grants."""

from typing import NamedTuple

from coord_protocol.multi import Operation
from coord_protocol.requests import ANY_VERSION, CheckVersionRequest, OpCode


class Check(NamedTuple):
    """A condition for a transaction: the transaction fails unless a znode exists, and has the expected version.

    Arguments:

    - `path`: the znode that must exist.
    - `version`: the version that it must have. The default, -1, accepts any version.
    """

    path: str
    version: int = ANY_VERSION

    def _request(self, path: str) -> Operation:
        """Return the request; `path` is the path on the server."""
        return OpCode.CHECK, CheckVersionRequest(path, self.version)


class Fence(Check):
    """A check that raises `LockLost` if it fails, because callers would retry after `NoNode` or `BadVersion`."""

    __slots__ = ()
