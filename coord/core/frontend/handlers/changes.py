"""The request `readChanges`, which serves watches that resume from a zxid and carry values.

The client pulls. It asks for the changes of a subtree after its position, and gets one page from the machine's history
(`coord.core.state.change_history`) with its next position. When it has read all changes, the server sets a one-shot
watch that tells it to ask again. So the server keeps nothing for a slow client, and the client can continue at any
member. A server that pushed the changes would save one round trip, but would need a queue and flow control for each
watch.

A page may end within a transaction. A position therefore has two parts: the zxid up to which the client has all
changes, and the number of the following recorded changes that the client has passed. That number is the same on all
members.
"""

from typing import Annotated, Final

from coord.core.frontend import reply_encoding
from coord.core.frontend.request import BODY, Caller, RequestRefused
from coord.core.limits import Limit
from coord.core.state.acl import READ, Acl, permits
from coord.core.state.change_history import RecordedChange
from coord.core.state.machine import Machine
from coord.core.state.restore import INDEX_JUMP
from coord.core.state.watches import Watches
from coord.core.state.znode import Znode
from coord_protocol.errors import Code
from coord_protocol.extensions import ChangeRecord, ChangesPage, ReadChangesRequest
from coord_protocol.paths import is_valid_path, join, parent_of
from coord_protocol.records import EventType

MAX_PAGE_WORK: Final[Annotated[int, Limit(smallest=30)]] = 10_000
"""Work at which a page ends: one or two milliseconds. A unit of work is one comparison of paths, or one ACL entry."""

MAX_PAGE_BYTES: Final[Annotated[int, Limit(is_scaled=True, smallest=1)]] = 512 * 1024
"""Length of the paths and data in a page, unless the page has only one change."""

MAX_COMPARED_ZNODES: Final[Annotated[int, Limit(smallest=1)]] = 2000
"""Size of the largest subtree whose zxids are compared with a position that is older than the history."""

_WORK_PER_CHANGE: Final = 20
"""Work of encoding one change."""


class ChangesHandler:
    """The handler of `readChanges`."""

    def __init__(self, machine: Machine, watches: Watches) -> None:
        self._machine = machine
        self._watches = watches

    def read(self, caller: Caller, xid: int, frame: bytes) -> bytes:
        """Return the reply with the next page of changes."""
        machine, request = self._machine, ReadChangesRequest.decode(frame, BODY)
        if not is_valid_path(request.path) or min(request.after, request.skip) < 0:
            raise RequestRefused(Code.BAD_ARGUMENTS)
        root = machine.znodes.get(request.path)
        if root is not None and not _may_read(caller, root):
            raise RequestRefused(Code.NO_AUTH)
        policies = machine.tree.policies
        is_partial = policies is not None and policies.has_writes_outside_log(request.path)
        page = ChangesPage([], machine.applied_index, 0, has_more=False, is_partial=is_partial)
        if request.after >= machine.applied_index:  # the client may come from a member that is ahead
            page.after, page.skip = request.after, request.skip
        elif request.after >= machine.history.start:
            self._fill(page, caller, request)
        elif self._is_unchanged(caller, request):
            page.is_partial = True  # a new ACL leaves no zxid in the tree
        else:
            text = f"this server has only the changes after zxid {machine.history.start}, not after {request.after}"
            raise RequestRefused(Code.HISTORY_COMPACTED, f"{text}; read the znodes again, and watch from there")
        if request.watch and not page.has_more:
            self._watches.add_resuming(caller.connection, request.path, is_recursive=request.is_recursive)
        return reply_encoding.ok(xid, machine.applied_index, page.encode())

    def _fill(self, page: ChangesPage, caller: Caller, request: ReadChangesRequest) -> None:
        """Add the changes after the request's position to `page`. If the page ends before the history does, set the
        page's position."""
        history = self._machine.history
        path, below = request.path, join(request.path, "")
        work = size = 0
        for index in range(history.index_after(request.after) + request.skip, len(history.changes)):
            change = history.changes[index]
            if work >= MAX_PAGE_WORK:
                self._end_before(page, index)
                return
            work += 1
            if change.path != path and not (
                change.path.startswith(below) and (request.is_recursive or _adds_or_removes_child(change, path))
            ):
                continue
            acls = self._acls_for(change, path)
            work += _WORK_PER_CHANGE + change.path.count("/") + sum(map(len, acls))
            if change.type is EventType.NONE or not all(permits(acl, READ, caller.identities) for acl in acls):
                page.is_partial = True
                continue
            data = None if request.omits_data else change.znode.data
            size += len(change.path.encode()) + len(data or b"")
            if page.changes and size > MAX_PAGE_BYTES:
                self._end_before(page, index)
                return
            page.changes.append(ChangeRecord(change.zxid, change.type, change.path, data, change.znode.stat()))

    def _acls_for(self, change: RecordedChange, root: str) -> list[Acl]:
        """Return the ACLs that must all allow a client to read, before it sees a change below the watched `root`.

        Apart from the znode's ACL at that time, these are the present ACLs of the znode and of its ancestors below
        `root`. So the history does not show the old values of a closed znode, nor the names below a closed parent.
        """
        acls, path = [change.znode.acl], change.path
        while path != root:
            if (znode := self._machine.znodes.get(path)) is not None:
                acls.append(znode.acl)
            path = parent_of(path)
        return acls

    def _end_before(self, page: ChangesPage, index: int) -> None:
        """Let the next page begin with the change at this index of the history."""
        history = self._machine.history
        page.after, page.has_more = history.changes[index].zxid - 1, True
        page.skip = index - history.index_after(page.after)

    def _is_unchanged(self, caller: Caller, request: ReadChangesRequest) -> bool:
        """Return whether the zxids in the tree prove that the request's znodes have not changed since its position.

        So a watch on quiet znodes survives a history that has moved on, or a server that has started from a snapshot.
        Only znodes that the client may read can prove this, because the result tells something about their zxids.
        """
        znodes, paths = self._machine.znodes, [request.path]
        if self._machine.applied_index - request.after >= INDEX_JUMP:
            return False  # the cluster was restored from a backup, which may have undone changes
        if request.path not in znodes:
            ancestor = parent_of(request.path)
            while ancestor not in znodes:
                ancestor = parent_of(ancestor)
            return znodes[ancestor].pzxid <= request.after and _may_read(caller, znodes[ancestor])
        for path in paths:  # the list grows during the loop
            znode = znodes[path]
            if max(znode.mzxid, znode.pzxid) > request.after or not _may_read(caller, znode):
                return False
            if request.is_recursive and znode.children:
                if len(paths) + znode.child_count > MAX_COMPARED_ZNODES:
                    return False
                paths += znode.children
        return True


def _may_read(caller: Caller, znode: Znode) -> bool:
    return permits(znode.acl, READ, caller.identities)


def _adds_or_removes_child(change: RecordedChange, parent: str) -> bool:
    return change.type in (EventType.CREATED, EventType.DELETED) and parent_of(change.path) == parent
