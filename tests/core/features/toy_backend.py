"""A backend that the product does not know: each server keeps the znodes of a subtree in its memory, for itself.

It has no code for ACLs, limits, the audit log, the order of replies, or read requests.
"""

from functools import partial

from msgspec.structs import replace

from coord.core.features.notifier import Notifier
from coord.core.frontend import reply_encoding
from coord.core.frontend.reply import Encode, Reply
from coord.core.frontend.request import BODY, Request, RequestRefused
from coord.core.frontend.subtrees.backend import Backend
from coord.core.frontend.subtrees.view import View
from coord.core.state.machine import Machine
from coord.core.state.outcomes import Created
from coord.core.state.znodes.acl import OPEN
from coord.core.state.znodes.znode import Znode
from coord_protocol.errors import Code
from coord_protocol.paths import parent_of
from coord_protocol.records import EventType
from coord_protocol.requests import CreateRequest, OpCode, SetDataRequest


class ToyBackend(Backend, View):
    """Supports create and setData, without modes and versions. The log creates the root of its subtree."""

    has_own_data = True

    def __init__(self, machine: Machine, notifier: Notifier) -> None:
        self.view = self
        self._machine = machine
        self._notifier = notifier
        self.znodes: dict[str, Znode] = {}
        self.postponed: list[tuple[Reply, Encode]] | None = None
        """If a test sets this to a list, the replies wait there, as if for a slow disk."""

    def find(self, path: str) -> Znode | None:
        znode = self.znodes.get(path) or self._machine.znodes.get(path)
        children = {child: None for child in self.znodes if parent_of(child) == path}
        return replace(znode, children=children, child_count=len(children), body=None) if znode and children else znode

    def descendants(self, path: str) -> int:
        return sum(other.startswith(f"{path}/") for other in self.znodes)

    def serve(self, request: Request, reply: Reply) -> None:
        if request.opcode == OpCode.CREATE:
            encode = self._create(CreateRequest.decode(request.frame, BODY))
        elif request.opcode == OpCode.SET_DATA:
            encode = self._set_data(SetDataRequest.decode(request.frame, BODY))
        else:
            raise RequestRefused(Code.UNIMPLEMENTED)
        self._notifier.finish()
        if self.postponed is None:
            reply.answer(encode)
        else:
            self.postponed.append((reply, encode))

    def _create(self, request: CreateRequest) -> Encode:
        if self.find(request.path):
            raise RequestRefused(Code.NODE_EXISTS)
        znode = Znode.new(request.data, OPEN, self._machine.applied_index, self._machine.time_ms)
        self.znodes[request.path] = znode
        self._notifier.fire(EventType.CREATED, request.path)
        return partial(reply_encoding.created, outcome=Created(request.path, znode))

    def _set_data(self, request: SetDataRequest) -> Encode:
        old = self.find(request.path)
        assert old is not None, "the frontend has checked the znode"
        znode = self.znodes[request.path] = replace(old, data=request.data, version=old.version + 1, body=None)
        self._notifier.fire(EventType.DATA_CHANGED, request.path)
        return partial(reply_encoding.stat, outcome=znode)
