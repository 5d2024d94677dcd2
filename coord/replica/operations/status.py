"""The request for the status of a server."""

from collections.abc import Callable, Mapping

from coord.frontend.reply import Handler, Reply
from coord.frontend.request import Request
from coord.frontend.visibility import Viewer
from coord.tree.machine import Machine
from coord_protocol.extensions import StatusResponse
from coord_protocol.requests import OpCode
from coord_protocol.status import ServerStatus, encode_json


class StatusRequests:
    """The handler of the request for the status."""

    def __init__(self, machine: Machine, status: Callable[[Viewer], ServerStatus]) -> None:
        """`status` returns the status of the whole server, as a viewer may see it."""
        self._machine = machine
        self._status = status
        self.handlers: Mapping[int, Handler] = {OpCode.STATUS: self._serve}

    def _serve(self, request: Request, reply: Reply) -> None:
        status = self._status(Viewer.of(request.caller, self._machine.znodes))
        reply.succeed(StatusResponse(encode_json(status)).encode())
