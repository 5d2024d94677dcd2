"""The requests that read the history of changes (`coord.core.state.history`).

`readChanges` reads forwards, for watches that resume from a zxid and carry values. The client pulls: it asks for the
changes of a subtree after its position, and gets one page with its next position. When it has read all changes, the
server sets a one-shot watch that tells it to ask again, so the server keeps nothing for a slow client, and the client
can continue at any member. A server that pushed the changes would save one round trip, but would need a queue and flow
control for each watch.

`readHistory` reads backwards, and adds the authors, reasons and earlier values. Clients derive the holders of locks and
the past states of subtrees from it.

A page comes from the segments in memory, or from one file. A request waits for that file before it looks at any
change, so that each page is made from one state. Files that have no changes of the subtree are skipped.
While the member copies the wanted changes from other members, its pages are empty, and the client asks again.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from operator import attrgetter
from typing import Annotated, Final, NamedTuple, Self

from coord.core.frontend import reply_encoding
from coord.core.frontend.connection import ReplySteps
from coord.core.frontend.request import BODY, Caller, RequestRefused
from coord.core.limits import Limit
from coord.core.state.cluster.gaps import is_skipped
from coord.core.state.history.change_history import FileRead
from coord.core.state.history.changes import HistorySegment, Position, RecordedChange, TimedChange
from coord.core.state.history.files import FileHead
from coord.core.state.machine import Machine
from coord.core.state.restore import restored_at
from coord.core.state.sessions.leases import Identification
from coord.core.state.znodes.acl import READ, Acl, count_acl_memory, permits, shown_to
from coord.core.state.znodes.applications import find_first_zxid
from coord.core.state.znodes.watches import Watches
from coord.core.state.znodes.znode import ROOT, Znode
from coord_protocol.errors import Code
from coord_protocol.extensions.changes import ChangeRecord, ChangesPage, ReadChangesRequest
from coord_protocol.extensions.history import (
    DROPPED_ACL,
    Actor,
    HistoryPage,
    HistoryPage2,
    HistoryRecord,
    HistoryScope,
    OldTimers,
    ReadHistoryRequest,
    ZnodeVersion,
)
from coord_protocol.paths import is_valid_path, join, parent_of
from coord_protocol.records import EventType
from coord_protocol.timers import Timers

MAX_PAGE_WORK: Final[Annotated[int, Limit(smallest=30)]] = 20_000
"""Work at which a page ends: a few milliseconds. A unit of work is one comparison of paths, or one ACL entry."""

MAX_PAGE_BYTES: Final[Annotated[int, Limit(is_scaled=True, smallest=1)]] = 512 * 1024
"""Length of the paths and data at which a page ends. Its last change may exceed this length."""

MAX_COMPARED_ZNODES: Final[Annotated[int, Limit(smallest=1)]] = 2000
"""Number of znodes that are searched for a change when a watch resumes from a position that is older than the history.
If no znode has changed since, the client has missed nothing. A larger subtree is not searched, and its client is told
of a gap."""

MAX_SKIPPED_FILES: Final[Annotated[int, Limit(smallest=1)]] = 500
"""Number of skipped files at which a page ends: about two milliseconds."""

_WORK_PER_CHANGE: Final = 40
"""Work of decoding and encoding one change."""

_CHANGES_OF_CHILDREN: Final = (EventType.CREATED, EventType.DELETED)
"""The changes of its children that a watch without recursion reports."""

_Fill = Callable[[Iterable[HistorySegment]], bytes]
"""Returns the body of a reply from consecutive segments."""


class _Period(NamedTuple):
    """The times that a request selects, in ms. None stands for no limit."""

    since_ms: int | None
    until_ms: int | None

    @classmethod
    def of(cls, request: ReadHistoryRequest) -> Self:
        return cls(request.since_ms or None, request.until_ms or None)

    def begins_after(self, time_ms: int) -> bool:
        return self.since_ms is not None and time_ms <= self.since_ms

    def ends_before(self, time_ms: int) -> bool:
        return self.until_ms is not None and time_ms > self.until_ms


class _Selection:
    """The filter and the budget of one page.

    `indexes` and `may_see` select the changes that the client gets. Selecting takes time even if it finds nothing, so
    these methods also count their work. `is_full` tells when the page has used up its work or its bytes.
    """

    def __init__(self, machine: Machine, caller: Caller, root: str, scope: HistoryScope) -> None:
        self._machine = machine
        self._caller = caller
        self._root = root
        self._below = join(root, "")
        self._scope = scope
        self._work = 0
        self.size = 0
        """Length of the paths and data in the page."""
        self.has_met_dropped_acl = False
        """Whether a change was hidden only because the history no longer has one of its ACLs."""
        self.has_met_lock_out = False
        """Whether a change was hidden by a former ACL of the request's root, and by no later ACL."""
        is_confined = caller.application and not caller.is_operator
        self._first_zxid = find_first_zxid(machine.znodes, caller.application) if is_confined else 0
        self._is_locked_out = not _may_read(caller, _nearest_znode(machine, root))
        """Whether the client may not read the watched znode or, if that znode is deleted, its nearest ancestor. An
        operator cannot replace the ACL of a deleted znode, so the ancestor's ACL is the only way to end a client's
        access to the past data."""

    @property
    def is_full(self) -> bool:
        return self._work >= MAX_PAGE_WORK or self.size >= MAX_PAGE_BYTES

    def indexes(self, segment: HistorySegment, start: Position, end: Position) -> list[int]:
        """Return the indexes of a segment's changes between two positions whose paths are in the scope."""
        between = range(segment.index_of(start), segment.index_of(end))
        self._work += 1 + len(between)
        # Each distinct path is compared once, and as a whole. The time of a search in the text of all paths would tell
        # how many hidden names begin with the letters that the client has guessed.
        paths = segment.paths_of(between)
        in_scope = set(filter(self._is_in_scope, set(paths)))
        if not in_scope:
            return []
        return [index for index, path in zip(between, paths, strict=True) if path in in_scope]

    def _is_in_scope(self, path: str) -> bool:
        if path == self._root:
            return True
        if self._scope is HistoryScope.ZNODE or not path.startswith(self._below):
            return False
        return self._scope is HistoryScope.SUBTREE or "/" not in path[len(self._below) :]

    def take(self, segment: HistorySegment, index: int) -> RecordedChange:
        """Decode one change, and count that work towards the page's limit."""
        self._work += _WORK_PER_CHANGE
        return segment.change(index)

    def may_see(self, change: RecordedChange, *, shows_data: bool = True) -> bool:
        """Return whether the client could read the znode, and list its ancestors from the root of the request down, at
        the time of the change, and whether it still can. A deleted znode keeps its last ACL.

        Also counts the work towards the page's limit, and sets `has_met_dropped_acl` and `has_met_lock_out`.
        """
        if (shows_data and self._is_locked_out) or not self._caller.reaches(self._machine.znodes, change.path):
            return False
        if change.zxid < self._first_zxid:
            return False

        acls = [change.acl, *(acl for length, acl in change.ancestor_acls if length >= len(self._root))]
        acls += self._later_acls(change)
        if shows_data:
            acls += self._last_acls_above_root(change)
        self._work += change.path.count("/") + sum(map(len, acls))

        refusing = [acl for acl in acls if not permits(acl, READ, self._caller.identities)]
        self.has_met_dropped_acl |= bool(refusing) and all(acl == DROPPED_ACL for acl in refusing)
        if refusing and self._caller.has_extensions:
            self.has_met_lock_out |= self._was_locked_out(change)
        return not refusing

    def _was_locked_out(self, change: RecordedChange) -> bool:
        """Return whether the root's ACL refused the client at the time of a change, and no later ACL refuses it."""
        root = self._machine.znodes.get(self._root)
        if root is None or root.czxid > change.zxid:  # the client may never have had access to the deleted znode
            return False

        may_read = partial(permits, perms=READ, identities=self._caller.identities)
        root_acls = [acl for length, acl in change.ancestor_acls if length == len(self._root)]
        if change.path == self._root:
            root_acls = [change.acl]
        return not all(map(may_read, root_acls)) and all(map(may_read, self._later_acls(change)))

    def _later_acls(self, change: RecordedChange) -> Iterator[Acl]:
        """Yield the current ACLs, and the last ACLs of deleted znodes, from the changed znode up to the request's
        root."""
        path = change.path
        while True:
            if (znode := self._machine.znodes.get(path)) is not None:
                yield znode.acl
            if (acl := self._machine.history.last_acls.find(path, change.zxid)) is not None:
                yield acl
            if path == self._root:
                return
            path = parent_of(path)

    def _last_acls_above_root(self, change: RecordedChange) -> Iterator[Acl]:
        """Yield the last ACLs of a deleted root's ancestors. Deleting a closed ancestor must not end a lock-out."""
        path = self._root
        while path not in self._machine.znodes:
            path = parent_of(path)
            if (acl := self._machine.history.last_acls.find(path, change.zxid)) is not None:
                yield acl

    def actor(self, change: RecordedChange, who: Identification | None) -> Actor:
        """Describe a session or lease. As in lists of sessions, its name and address need READ on the root."""
        if who is None:
            return Actor(0, "", "", "")
        acls = [self._machine.znodes[ROOT].acl, *(acl for length, acl in change.ancestor_acls if length == len(ROOT))]
        is_shown = who.id == self._caller.session or all(permits(acl, READ, self._caller.identities) for acl in acls)
        self.size += len(who.name)

        kind = "session" if who.is_session else "lease"
        if not is_shown:
            return Actor(who.id, kind, "", "")
        return Actor(who.id, kind, who.name, who.address)


class ChangesHandler:
    """The handlers of `readChanges` and `readHistory`."""

    def __init__(self, machine: Machine, watches: Watches) -> None:
        self._machine = machine
        self._history = machine.history
        self._watches = watches

    def _check_root(self, caller: Caller, root: str) -> None:
        """Raise `RequestRefused` unless the client may ask for the changes at `root`."""
        if not is_valid_path(root):
            raise RequestRefused(Code.BAD_ARGUMENTS)
        if root in self._machine.znodes and not _may_read(caller, self._machine.znodes[root]):
            raise RequestRefused(Code.NO_AUTH)

    def _reply(self, xid: int, root: str, files: Iterable[FileHead], fill: _Fill) -> bytes | ReplySteps:
        """Return one page of the history, whose body `fill` encodes. The client has not read `files` yet.

        A page covers only one source, so that a request reads at most one file. The source is the first that applies:

        * The next files, if they have no change below `root`. The page only advances the client's position.
        * The next file, which the disk must read first.
        * The segments in memory, if no file is left.
        """
        skipped: list[HistorySegment] = []
        heads = islice(files, MAX_SKIPPED_FILES)
        for head in heads:
            if not head.may_have(root):
                skipped.append(head.without_changes())
            elif skipped:
                break
            else:
                read = self._history.read(head)
                if (following := next(heads, None)) and following.may_have(root):
                    self._history.read(following)  # the disk reads it while the client handles this page
                return self._reply_from_file(xid, read, fill)
        segments = sorted(skipped, key=attrgetter("start")) or self._history.segments
        return reply_encoding.ok(xid, self._machine.applied_index, fill(segments))

    def _reply_from_file(self, xid: int, read: FileRead, fill: _Fill) -> ReplySteps:
        """Wait for a file. If the disk is slow, or the file was removed meanwhile, `fill` gets no segments."""
        if read.body is None:
            yield None
        if self._history.reads.get(read.head.name) is read:
            yield read.waiters.append
        is_removed = read.head.start < self._history.stored_from
        return reply_encoding.ok(xid, self._machine.applied_index, fill(() if is_removed else read.segments))

    # Forwards

    def read_changes(self, caller: Caller, xid: int, frame: bytes) -> bytes | ReplySteps:
        """Return the reply with the next page of changes for a watch."""
        request = ReadChangesRequest.decode(frame, BODY)
        if min(request.after, request.skip) < 0:
            raise RequestRefused(Code.BAD_ARGUMENTS)
        self._check_root(caller, request.path)
        if is_skipped(self._machine.gaps, request.after):
            text = f"zxid {request.after} is not in the copy of its data directory on which this server has started"
            raise RequestRefused(Code.HISTORY_COMPACTED, f"{text}; read the znodes again, and watch from there")
        files = self._history.files_after(Position(request.after, request.skip))
        return self._reply(xid, request.path, files, partial(self._page_of_changes, caller, request))

    def _page_of_changes(
        self, caller: Caller, request: ReadChangesRequest, segments: Iterable[HistorySegment]
    ) -> bytes:
        """Encode the next page for a watch. If the client has caught up, set the watch that it asked for.

        Raises `RequestRefused` if the history no longer has changes that the client may have missed.
        """
        machine = self._machine
        start = self._history.start
        scope = HistoryScope.SUBTREE if request.is_recursive else HistoryScope.CHILDREN
        selection = _Selection(machine, caller, request.path, scope)
        policies = machine.indexes.policies
        is_partial = policies is not None and policies.has_writes_outside_log(request.path)
        page = ChangesPage(changes=[], after=machine.applied_index, skip=0, has_more=False, is_partial=is_partial)

        if request.after >= machine.applied_index:  # the client may come from a member that is ahead
            page.after = request.after
            page.skip = request.skip
        elif (request.after, request.skip) >= start:
            reached = _add_changes(page, selection, request, segments)
            if reached.zxid < machine.applied_index:
                page.after, page.skip = reached
                page.has_more = True
        elif self._is_unchanged(caller, request):
            page.is_partial = True  # a new ACL leaves no zxid in the tree
        elif self._history.is_being_copied:
            # The missing changes may still arrive from another member, so the client asks again.
            page.after = request.after
            page.skip = request.skip
            page.has_more = True
        else:
            text = f"this server has only the changes after zxid {start.complete_after}, not after {request.after}"
            raise RequestRefused(Code.HISTORY_COMPACTED, f"{text}; read the znodes again, and watch from there")

        if request.watch and not page.has_more:
            self._watches.add_resuming(caller.connection, request.path, is_recursive=request.is_recursive)
        return page.encode()

    def _is_unchanged(self, caller: Caller, request: ReadChangesRequest) -> bool:
        """Return whether the zxids in the tree prove that the request's znodes have not changed since its position.

        A watch on quiet znodes therefore survives a history that has moved on, or a server that has started from a
        snapshot. Only znodes that the client may read can prove this, because the result tells something about their
        zxids.
        """
        znodes = self._machine.znodes
        paths = [request.path]

        if request.after < restored_at(self._machine):
            return False  # the cluster was restored from a backup, which may have undone changes
        if request.path not in znodes:
            ancestor = _nearest_znode(self._machine, request.path)
            return ancestor.pzxid <= request.after and _may_read(caller, ancestor)

        for path in paths:  # the list grows during the loop
            znode = znodes[path]
            if max(znode.mzxid, znode.pzxid) > request.after or not _may_read(caller, znode):
                return False
            if request.is_recursive and znode.children:
                if len(paths) + znode.child_count > MAX_COMPARED_ZNODES:
                    return False
                paths += znode.children
        return True

    # Backwards

    def read_history(self, caller: Caller, xid: int, frame: bytes, *, with_timers: bool = False) -> bytes | ReplySteps:
        """Return the reply with the next page of past changes. `with_timers`: the request is a readHistory2."""
        request = ReadHistoryRequest.decode(frame, BODY)
        numbers = request.before, request.skip, request.since_ms, request.until_ms
        if min(numbers) < 0 or not min(HistoryScope) <= request.scope <= max(HistoryScope):
            raise RequestRefused(Code.BAD_ARGUMENTS)
        self._check_root(caller, request.path)
        before = min(Position(request.before, request.skip), Position(self._machine.applied_index))
        files = self._history.files_before(before) if before <= self._history.segments[0].start else ()

        def fill(segments: Iterable[HistorySegment]) -> bytes:
            reply = self._page_of_history(caller, request, before, segments)
            return reply.encode() if with_timers else reply.page.encode()

        return self._reply(xid, request.path, files, fill)

    def _page_of_history(
        self, caller: Caller, request: ReadHistoryRequest, before: Position, segments: Iterable[HistorySegment]
    ) -> HistoryPage2:
        """Return one page of the changes before `before`, newest first."""
        start = self._history.start
        start_ms = self._history.start_ms
        selection = _Selection(self._machine, caller, request.path, HistoryScope(request.scope))
        page = HistoryPage(
            changes=[],
            before=before.zxid,
            skip=before.skip,
            has_more=False,
            has_gap=False,
            reaches_zxid=start.complete_after,
            reaches_ms=start_ms,
            is_filtered=False,
        )

        reply = HistoryPage2(page, old_timers=[])
        reached = _add_history(reply, selection, caller, request, segments)
        if reached is not None and reached > Position(request.since_zxid):
            page.before, page.skip = reached
            if reached > start:
                page.has_more = True
            elif reached < start or not _Period.of(request).begins_after(start_ms):
                # The request goes back further than this member's history.
                page.has_more = self._history.is_being_copied
                page.has_gap = not page.has_more
        return reply


def _add_changes(
    page: ChangesPage, selection: _Selection, request: ReadChangesRequest, segments: Iterable[HistorySegment]
) -> Position:
    """Add the changes after the request's position to `page`. Return the position that the page has reached."""
    position = Position(request.after, request.skip)
    for segment in segments:
        if segment.end <= position:
            continue
        for index in selection.indexes(segment, position, segment.end):
            # A full page ends only after it has advanced the position, so that the client makes progress.
            if selection.is_full:
                next_page_start = segment.position_before(index)
                if next_page_start > (request.after, request.skip):
                    return next_page_start

            change = selection.take(segment, index)
            if not request.is_recursive and change.path != request.path and change.type not in _CHANGES_OF_CHILDREN:
                continue

            is_deletion = change.type == EventType.DELETED
            is_shown = change.type != EventType.NONE and selection.may_see(change, shows_data=not is_deletion)
            data = None if is_deletion or not is_shown else change.data

            # An int replaces a value that the history has dropped. The client first gets the changes before it, and its
            # next request fails.
            if isinstance(data, int) or selection.has_met_dropped_acl:
                if page.changes:
                    return segment.position_before(index)
                text = f"this server no longer has a large value or a long ACL of zxid {change.zxid}"
                raise RequestRefused(Code.HISTORY_COMPACTED, f"{text}; read the znodes again, and watch from there")
            if selection.has_met_lock_out:
                if page.changes:
                    return segment.position_before(index)
                text = "a former ACL of the znode has hidden the next change from this client"
                raise RequestRefused(Code.HISTORY_COMPACTED, f"{text}; read the znodes again, and watch from there")
            if not is_shown:
                page.is_partial = True
                continue

            selection.size += len(change.path.encode()) + len(data or b"")
            stat = change.znode().stat
            page.changes.append(ChangeRecord(change.zxid, change.time_ms, change.type, change.path, data, stat))

        position = segment.end
        if selection.is_full:
            break
    return position


def _add_history(
    reply: HistoryPage2,
    selection: _Selection,
    caller: Caller,
    request: ReadHistoryRequest,
    segments: Iterable[HistorySegment],
) -> Position | None:
    """Add the changes before the page's position to `reply`, newest first.

    Return the position where the search has stopped, and where a next page would continue. Return None if the search
    has reached the request's `since_ms`, so that no next page is needed.
    """
    # `position` moves backwards, one segment at a time, from `page_start` towards `oldest_requested`.
    page = reply.page
    page_start = Position(page.before, page.skip)
    oldest_requested = Position(request.since_zxid)
    period = _Period.of(request)
    position = page_start

    for segment in reversed([*segments]):
        if segment.start >= position:
            continue  # the whole segment is too new

        indexes = selection.indexes(segment, oldest_requested, min(position, segment.end))
        for index in reversed(indexes):
            # A full page ends only after it has moved the position, or the client would ask for the same page forever.
            if selection.is_full:
                next_page_start = segment.position_after(index)
                if next_page_start < page_start:
                    return next_page_start

            change = selection.take(segment, index)
            if period.begins_after(change.time_ms):
                return None  # this change and all remaining changes are too old

            is_too_new = period.ends_before(change.time_ms)
            if is_too_new or (request.only_ephemeral and change.owner is None):
                continue
            if selection.may_see(change):
                if isinstance(change, TimedChange):
                    reply.old_timers.append(OldTimers(len(page.changes), Timers(change.ttl_ms, change.due_ms)))
                page.changes.append(_build_record(change, selection, caller, request.max_data_bytes))
            else:
                page.is_filtered = True

        # Check the limits here too, because a segment may have no changes in the request's scope.
        position = segment.start
        if period.begins_after(segment.start_ms):
            return None
        if selection.is_full or position <= oldest_requested:
            break
    return position


def _build_record(change: RecordedChange, selection: _Selection, caller: Caller, max_data_bytes: int) -> HistoryRecord:
    """Convert a change into its wire record, and add the record's size to `selection.size`."""

    def truncate_version(znode: ZnodeVersion) -> list[ZnodeVersion]:
        data = znode.data
        if data is not None and max_data_bytes >= 0:  # a negative value means no limit
            data = data[:max_data_bytes]
        selection.size += len(data or b"")
        return [ZnodeVersion(data, znode.stat)]

    selection.size += len(change.path.encode()) + count_acl_memory(change.acl)
    return HistoryRecord(
        change.zxid,
        change.time_ms,
        change.type,
        change.path,
        change.reason,
        selection.actor(change, change.author),
        selection.actor(change, change.owner),
        [] if change.type == EventType.CREATED else truncate_version(change.old_znode()),
        [] if change.type == EventType.DELETED else truncate_version(change.znode()),
        shown_to(change.acl, caller.identities),
    )


def _nearest_znode(machine: Machine, path: str) -> Znode:
    """Return the znode at `path`, or else its nearest ancestor."""
    while path not in machine.znodes:
        path = parent_of(path)
    return machine.znodes[path]


def _may_read(caller: Caller, znode: Znode) -> bool:
    return permits(znode.acl, READ, caller.identities)
