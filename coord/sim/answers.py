"""Requests that a server has received on a connection, and has not answered yet."""

from struct import Struct
from typing import Final

from coord_protocol.frames import REQUEST_HEADER, FrameSplitter

_XID: Final = Struct(">i")

_ANY_LENGTH: Final = (1 << 31) - 1


class OpenRequests:
    """Reads both byte streams of one connection, so it does not depend on the kind of client or of request."""

    def __init__(self) -> None:
        self._requests = FrameSplitter(_ANY_LENGTH)
        self._replies = FrameSplitter(_ANY_LENGTH)
        self._has_begun = False
        self._waiting: dict[int, tuple[float, int]] = {}
        """Time of arrival and opcode, by xid. Pings are left out: a server may answer several with one reply."""

    def on_received(self, data: bytes, now: float) -> None:
        for frame in self._requests.feed(data):
            xid, opcode = REQUEST_HEADER.unpack_from(frame)
            if self._has_begun and xid > 0:
                self._waiting[xid] = now, opcode
            self._has_begun = True  # the first frame is the handshake, which has no header

    def on_sent(self, data: bytes) -> None:
        for frame in self._replies.feed(data):
            self._waiting.pop(_XID.unpack_from(frame)[0], None)

    @property
    def oldest(self) -> tuple[float, int] | None:
        """Time of arrival and opcode of the request that has waited longest; None if all requests are answered."""
        return next(iter(self._waiting.values()), None)
