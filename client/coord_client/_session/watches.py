"""Watches of a client: which task waits for which event, and which watches to set again after a reconnect.

A watch is set by a read, and fires once. Several tasks may share one watch on the server. When the last
of them cancels its watch, the client removes the server's watch (`coord_client._session.watch_registration`).

A server forgets the watches of a connection when the connection ends, so the client sets them again (setWatches2).
That loses no event, as the server compares zxids and reports what happened in between.

A watch that resumes from a zxid reports each change, and needs a coord server. It is built on these watches, in
`coord_client._operations.changes`.
"""

from collections.abc import Callable
from enum import IntEnum, auto
from functools import partial
from typing import NamedTuple

from coord_client._runtime.callbacks import call_application, call_listener
from coord_client._runtime.event_loop import Event, OwnLoop, new_event
from coord_client._runtime.timeouts import RequireAnswer, wait_deadline
from coord_client._session.chroot import Chroot
from coord_protocol.errors import RequestTooLarge, WaitTimeout
from coord_protocol.frames import LENGTH
from coord_protocol.records import EventType
from coord_protocol.requests import SetWatches2, WatcherType

MAX_REARM_BYTES = 128 * 1024  # size of one setWatches2, as in ZooKeeper's client
EMPTY_REARM_BYTES = 36  # header, zxid and the counts of five lists
UNKNOWN_ZXID = -1  # as in the events that a server sends for setWatches2


class WatchEvent(NamedTuple):
    """Tells a `Watch` that its znode has changed. The event does not contain the new state, so read the znode again."""

    type: EventType
    """Kind of the change; `NONE` if a server has refused the watch after a reconnect: the znode may be unchanged."""
    path: str
    """Path of the watched znode."""
    zxid: int
    """zxid of the change; -1 if the event is caused by a reconnect, or comes from ZooKeeper before 3.9."""


class WatchKind(IntEnum):
    """Kinds of one-shot watches, as in setWatches2."""

    DATA = auto()
    EXIST = auto()
    CHILD = auto()


_FIRES: dict[EventType, tuple[WatchKind, ...]] = {
    EventType.CREATED: (WatchKind.EXIST, WatchKind.DATA),
    EventType.DELETED: (WatchKind.DATA, WatchKind.EXIST, WatchKind.CHILD),
    EventType.DATA_CHANGED: (WatchKind.DATA, WatchKind.EXIST),
    EventType.CHILDREN_CHANGED: (WatchKind.CHILD,),
}


_WATCHER_TYPES: dict[EventType, WatcherType | None] = {
    EventType.HISTORY_GREW: WatcherType.HISTORY_GREW,
    EventType.ITEM_FREE: WatcherType.ITEM_FREE,
    EventType.LOCK_GRANTED: None,  # the server removes this watch when the contender's znode is deleted
}


class ServerWatch(NamedTuple):
    """A watch on the server, as removeWatches identifies it."""

    type: WatcherType
    path: str


class Watch:
    """Waits for the next change of a znode after a read such as `Client.get_and_watch`.

        znode, watch = await client.get_and_watch("/config")
        event = await watch.wait()

    A watch is one-shot: it fires once. Only one task or thread may wait for it. To follow every change, use
    `Client.watch`.
    """

    __slots__ = (
        "_callbacks",
        "_disarm",
        "_event",
        "_failure",
        "_fired",
        "_is_cancelled",
        "_loop",
        "_path",
        "_require_answer",
    )

    def __init__(
        self, path: str = "", require_answer: RequireAnswer | None = None, loop: OwnLoop | None = None
    ) -> None:
        """The client's own watches need no arguments: their waits have no timeout, and run in the client's loop."""
        self._path = path
        self._require_answer = require_answer
        self._loop = loop
        self._fired: Event | None = None
        """Event of the waiting task. Most watches of recipes have only callbacks."""
        self._event: WatchEvent | None = None
        self._failure: Exception | None = None
        self._callbacks: list[Callable[[WatchEvent], None]] = []
        self._disarm: Callable[[Watch], None] | None = None
        """Function that removes this object from `Watches`; None until the object is registered."""
        self._is_cancelled = False

    def __repr__(self) -> str:
        if self.has_fired:
            return f"<watch on {self._path}, fired>"
        return f"<watch on {self._path}>"

    async def wait(self, timeout: float | None = None) -> WatchEvent:
        """Wait until the znode changes.

        The watch stays set after a timeout, so call `cancel` if you do not wait again.

        Arguments:

        - `timeout`: seconds to wait. The default, None, waits without a limit.

        Returns the event.

        Raises:

        - `WaitTimeout`: the znode has not changed within `timeout`.
        - `OperationTimeout`: the timeout has passed, and no server answers the sync that the call then sends. The call
          also sends this sync with a `timeout` of 0.
        - `SessionExpired`, `ClientClosed`: the watch has ended with its session or its client.
        - `RuntimeError`: `cancel` was called before the event.
        """
        if self._loop is not None:
            self._loop.require()
        if self._fired is None:
            self._fired = new_event()
        if self._is_over:
            self._fired.set()
            timeout = None

        try:
            with wait_deadline(timeout, "the watch has not fired"):
                await self._fired.wait()
        except WaitTimeout as error:
            # A silent server sends no events either, so rule out an outage before reporting the timeout.
            if self._require_answer is not None:
                await self._require_answer(str(error))
            if self._event is None:  # the event may have arrived before the answer
                raise

        if self._failure is not None:
            raise self._failure
        if self._event is None:
            raise RuntimeError("this watch was cancelled, and will never fire; read the znode with a new watch")
        return self._event

    @property
    def has_fired(self) -> bool:
        """True if the change has happened."""
        return self._event is not None

    @property
    def is_cancelled(self) -> bool:
        """True if `cancel` was called."""
        return self._is_cancelled

    def add_callback(self, callback: Callable[[WatchEvent], None]) -> None:
        """Call `callback` with the event when the watch fires.

        The callback runs in the client's event loop, so it must not block. Its exceptions are logged.

        If the event has already arrived, for example together with the answer to the read, the callback is called at
        once, and its exceptions reach the caller.
        """
        self._callbacks.append(callback)
        if self._event is not None:
            call_application(callback, self._event)

    def cancel(self) -> None:
        """Stop waiting for the change. The client removes the server's watch unless another `Watch` shares it."""
        if self._loop is not None and not self._is_over:
            self._loop.require()
        self._is_cancelled = True
        self._callbacks = []
        self._wake()
        if self._disarm is not None:
            self._disarm(self)

    @property
    def _is_over(self) -> bool:
        return self._event is not None or self._failure is not None or self._is_cancelled

    def _fire(self, event: WatchEvent) -> None:
        """Report the event to the waiting task and to the callbacks."""
        self._event = event
        self._wake()
        for callback in self._callbacks:
            call_listener(callback, event, event.path)

    def _fail(self, failure: Exception) -> None:
        """Report that the watch has ended without an event."""
        self._failure = failure
        self._wake()

    def _wake(self) -> None:
        if self._fired is not None:
            self._fired.set()


class Watches:
    """All watches of one session. Methods take paths on the server. Events have paths without the chroot."""

    def __init__(self, chroot: Chroot, on_cancelled: Callable[[], None] = lambda: None) -> None:
        self.cancelled: dict[ServerWatch, None] = {}
        """Watches that the server may still have after `Watch.cancel`. `on_cancelled` is called when one is added."""
        self._chroot = chroot
        self._on_cancelled = on_cancelled
        self._one_shot: dict[WatchKind, dict[str, list[Watch]]] = {kind: {} for kind in WatchKind}
        self._connection_watches: dict[EventType, dict[str, list[Watch]]] = {
            EventType.HISTORY_GREW: {},
            EventType.ITEM_FREE: {},
            EventType.LOCK_GRANTED: {},
        }
        """One-shot watches of readChanges, claims and waiters. They end with the connection, and are not set again."""

    def arm(self, kind: WatchKind, path: str, watch: Watch) -> None:
        """Register the one-shot watch of a read that was answered."""
        self._arm(self._one_shot[kind], path, _watcher_type_of(kind), watch)

    def arm_for_own_znode(self, path: str, watch: Watch) -> None:
        """Register the data watch on this session's contender or claim.

        Cancelling it sends no request, because the recipe deletes the znode, which removes the server's watch.
        """
        self._arm(self._one_shot[WatchKind.DATA], path, None, watch)

    def arm_for_connection(self, event_type: EventType, path: str, watch: Watch) -> None:
        """Register the one-shot watch of a readChanges request, a claim without an item, or a waiting contender."""
        self._arm(self._connection_watches[event_type], path, _WATCHER_TYPES[event_type], watch)

    def _arm(self, by_path: dict[str, list[Watch]], path: str, watcher_type: WatcherType | None, watch: Watch) -> None:
        """Add a watch to a table. `watcher_type` is None if the server's watch needs no removeWatches request."""
        by_path.setdefault(path, []).append(watch)
        watch._disarm = partial(self._disarm, by_path, path, watcher_type)
        if watch.is_cancelled:  # the caller gave up before the answer, but the server has set the watch
            watch._disarm(watch)

    def _disarm(
        self, by_path: dict[str, list[Watch]], path: str, watcher_type: WatcherType | None, watch: Watch
    ) -> None:
        """Remove a cancelled watch from its table. If it was the path's last one, schedule the server's removal."""
        armed = by_path.get(path, [])
        if watch not in armed:  # the watch has ended already
            return
        armed.remove(watch)
        if armed:
            return

        del by_path[path]
        if watcher_type is not None:
            self.cancelled[ServerWatch(watcher_type, path)] = None
            self._on_cancelled()

    def is_in_use(self, watch: ServerWatch) -> bool:
        """Return whether a registered `Watch` relies on this watch of the server."""
        match watch.type:
            case WatcherType.HISTORY_GREW:
                return watch.path in self._connection_watches[EventType.HISTORY_GREW]
            case WatcherType.ITEM_FREE:
                return watch.path in self._connection_watches[EventType.ITEM_FREE]
            case WatcherType.CHILDREN:
                return watch.path in self._one_shot[WatchKind.CHILD]
            case _:
                return watch.path in self._one_shot[WatchKind.DATA] or watch.path in self._one_shot[WatchKind.EXIST]

    def notify(self, event_type: int, path: str, zxid: int) -> None:
        """Wake all tasks that wait for this event."""
        event = WatchEvent(EventType(event_type), self._chroot.to_client(path), zxid)
        if event.type in self._connection_watches:
            for watch in self._connection_watches[event.type].pop(path, ()):
                watch._fire(event)
            return
        for kind in _FIRES.get(event.type, ()):
            for watch in self._one_shot[kind].pop(path, ()):
                watch._fire(event)

    def rearm(self, last_zxid: int, limit: int = MAX_REARM_BYTES) -> list[SetWatches2]:
        """Return the requests that set all watches on a new connection, each of at most `limit` bytes.

        A watch whose path alone is too long ends with `RequestTooLarge`.
        """
        packets: list[SetWatches2] = []
        max_packet_size = min(limit, MAX_REARM_BYTES)
        packet_size = 0
        for kind, by_path in self._one_shot.items():
            for path in list(by_path):
                entry_size = LENGTH.size + len(path.encode())
                size_alone = EMPTY_REARM_BYTES + entry_size
                if size_alone > limit:
                    self._fail_path(path, RequestTooLarge(self._chroot.to_client(path), size_alone, limit))
                    continue

                if not packets or packet_size + entry_size > max_packet_size:
                    packets.append(SetWatches2(last_zxid, [], [], [], [], []))
                    packet_size = EMPTY_REARM_BYTES
                _add_to_packet(packets[-1], kind, path)
                packet_size += entry_size
        return packets

    def on_rearm_refused(self, packet: SetWatches2) -> None:
        """Fire the watches of a request that the server has refused, because they would miss their changes.

        The server may have set some of them before it ran out of memory, so their removal is scheduled.
        """
        paths_by_kind = {WatchKind.DATA: packet.data, WatchKind.EXIST: packet.exist, WatchKind.CHILD: packet.child}
        for kind, paths in paths_by_kind.items():
            for path in paths:
                self.cancelled[ServerWatch(_watcher_type_of(kind), path)] = None
                event = WatchEvent(EventType.NONE, self._chroot.to_client(path), UNKNOWN_ZXID)
                for watch in self._one_shot[kind].pop(path, ()):
                    watch._fire(event)
        self._on_cancelled()

    def _fail_path(self, path: str, failure: Exception) -> None:
        for by_path in self._one_shot.values():
            for watch in by_path.pop(path, ()):
                watch._fail(failure)

    def on_disconnected(self, last_zxid: int) -> None:
        """Handle the end of a connection, on which the client has seen the state `last_zxid`.

        The watches that end with the connection fire with the first zxid that the client has not seen, because their
        znodes may have changed at that zxid.
        """
        for by_path in self._connection_watches.values():
            while by_path:
                path, armed = by_path.popitem()
                for watch in armed:
                    watch._fire(WatchEvent(EventType.NONE, self._chroot.to_client(path), last_zxid + 1))

    def fail(self, failure: Exception) -> None:
        """End all watches, at the end of the session."""
        for by_path in (*self._one_shot.values(), *self._connection_watches.values()):
            for armed in by_path.values():
                for watch in armed:
                    watch._fail(failure)
            by_path.clear()


def _watcher_type_of(kind: WatchKind) -> WatcherType:
    return WatcherType.CHILDREN if kind is WatchKind.CHILD else WatcherType.DATA


def _add_to_packet(packet: SetWatches2, kind: WatchKind, path: str) -> None:
    match kind:
        case WatchKind.DATA:
            packet.data.append(path)
        case WatchKind.EXIST:
            packet.exist.append(path)
        case WatchKind.CHILD:
            packet.child.append(path)


def end_early(watch: Watch, zxid: int) -> None:
    """Cancel a watch, and wake its task with an event of the type NONE. The znode may have changed at `zxid`."""
    watch._fire(WatchEvent(EventType.NONE, "", zxid))
    watch.cancel()
