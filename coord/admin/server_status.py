"""The request for a server's status."""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord.admin.requests import call_extension
from coord_client._session.session import Session
from coord_protocol.extensions.status import StatusResponse
from coord_protocol.requests import OpCode

if TYPE_CHECKING:
    from coord.core.status import ServerStatus


async def read_status(session: Session) -> ServerStatus:
    """Return the status of the session's server. Raises `ExtensionUnavailable` if the server is a ZooKeeper."""
    from coord.core.status import decode_status  # noqa: PLC0415  (saves 10 ms at the start)

    answer = await call_extension(session, OpCode.STATUS, b"")
    return decode_status(StatusResponse.decode(answer).json)
