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

    def on_received(self, data: bytes, now: float) -> list[bytes]:
        """Return the requests that `data` completes."""
        frames = self._requests.feed(data)
        if frames and not self._has_begun:
            self._has_begun = True
            del frames[0]  # the handshake, which has no header
        for frame in frames:
            xid, opcode = REQUEST_HEADER.unpack_from(frame)
            if xid > 0:
                self._waiting[xid] = now, opcode
        return frames

    def on_sent(self, data: bytes) -> list[bytes]:
        """Return the replies and events that `data` completes."""
        frames = self._replies.feed(data)
        for frame in frames:
            self._waiting.pop(_XID.unpack_from(frame)[0], None)
        return frames

    @property
    def oldest(self) -> tuple[float, int] | None:
        """Time of arrival and opcode of the request that has waited longest; None if all requests are answered."""
        return next(iter(self._waiting.values()), None)
