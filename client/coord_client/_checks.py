"""The operations of a transaction that change nothing: checks of znodes, and the fences of grants."""

from typing import NamedTuple

from coord_protocol.multi import Operation
from coord_protocol.requests import ANY_VERSION, CheckVersionRequest, OpCode


class Check(NamedTuple):
    """Refuse the transaction unless `path` exists and has `version`.

    A `version` of -1 accepts any version.
    """

    path: str
    version: int = ANY_VERSION

    def _request(self, path: str) -> Operation:
        """Return the request; `path` is the path on the server."""
        return OpCode.CHECK, CheckVersionRequest(path, self.version)


class Fence(Check):
    """A check whose refusal raises `LockLost`. A caller would take `NoNode` or `BadVersion` as a reason to retry."""

    __slots__ = ()
