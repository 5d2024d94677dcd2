"""The requests that set a session's watches on the server, restore them after a reconnect, and remove them.

The server keeps one watch per connection, type and path, however many tasks have asked for it. It serves a connection's
requests in order, so removeWatches cancels the watches of all earlier requests, and of no later request. The client
therefore queues a removal only if no task uses the watch, and no unanswered request may set it. No caller waits for a
removal, and its answer is ignored: the watch may have fired in the meantime.

`coord_client._session.watches` has the tasks that wait for events.
"""

from collections.abc import Iterable
from typing import Final

from coord_client._session.request import ANSWER_OFFSET, Request, RequestState
from coord_client._session.watches import ServerWatch, Watch, Watches, WatchKind
from coord_protocol.errors import Code, MarshallingError
from coord_protocol.locks import LockStatusResponse
from coord_protocol.paths import SEQUENCE_DIGITS, parent_of
from coord_protocol.queues import ClaimResponse
from coord_protocol.records import EventType
from coord_protocol.requests import OpCode, RemoveWatchesRequest, WatcherType

_KINDS: Final[dict[int, WatchKind]] = {
    OpCode.GET_DATA: WatchKind.DATA,
    OpCode.EXISTS: WatchKind.DATA,
    OpCode.GET_CHILDREN2: WatchKind.CHILD,
}


class WatchRegistration:
    """Keeps `watches` in step with the watches on the server."""

    def __init__(self, watches: Watches) -> None:
        self._watches = watches
        self._last_restore: Request | None = None
        """Last setWatches2 request of the latest connection; None if there were no watches to restore."""
        self._watched_zxid = 0
        """The one-shot watches have received all their events up to this zxid."""

    def restore(self, max_request_bytes: int) -> list[Request]:
        """Return the requests that set all watches on a new connection."""
        self._watches.cancelled.clear()  # these watches have ended with the previous connection
        packets = self._watches.rearm(self._watched_zxid, max_request_bytes)
        requests = [Request(OpCode.SET_WATCHES2, packet.encode()) for packet in packets]
        self._last_restore = requests[-1] if requests else None
        return requests

    def take_removals(self, unanswered: Iterable[Request], max_request_bytes: int) -> list[Request]:
        """Return the requests that remove the unused watches. The caller must queue them at once.

        A watch that one of the `unanswered` requests may set is left for a later call.
        """
        in_flight = {(request.opcode, request.path) for request in unanswered if request.watch is not None}
        removals = []
        for watch in list(self._watches.cancelled):
            if in_flight.intersection(_requests_that_set(watch)):
                continue
            del self._watches.cancelled[watch]
            if self._watches.is_in_use(watch):
                continue

            removal = Request(OpCode.REMOVE_WATCHES, RemoveWatchesRequest(watch.path, watch.type).encode())
            # A removal is three bytes longer than its read, and a request above the limit would break the connection.
            if removal.size <= max_request_bytes:
                removals.append(removal)
        return removals

    def on_answered(self, request: Request) -> None:
        """Register the one-shot watch that an answered read has set."""
        watch = request.watch
        if watch is None:
            return
        if request.err != Code.OK:
            if request.err == Code.NO_NODE and request.opcode == OpCode.EXISTS:
                self._watches.arm(WatchKind.EXIST, request.path, watch)
            return

        try:
            self._arm(request, watch)
        except MarshallingError:  # the caller decodes the answer too, and gets this error
            return

    def _arm(self, request: Request, watch: Watch) -> None:
        match request.opcode:
            case OpCode.CONTEND | OpCode.LOCK_STATUS:
                status = request.lock_status = LockStatusResponse.decode(request.frame, ANSWER_OFFSET)
                if not status.has_given_up:
                    self._watches.arm_for_own_znode(status.path(request.path), watch)
            case OpCode.READ_CHANGES:
                self._watches.arm_for_connection(EventType.HISTORY_GREW, request.path, watch)
            case OpCode.CLAIM:
                claim = ClaimResponse.decode(request.frame, ANSWER_OFFSET)
                if claim.is_watched and claim.path:  # the request got an item
                    self._watches.arm_for_own_znode(claim.path, watch)
                elif claim.is_watched:
                    self._watches.arm_for_connection(EventType.ITEM_FREE, request.path, watch)
            case _:
                self._watches.arm(_KINDS[request.opcode], request.path, watch)

    def on_disconnected(self, last_zxid: int) -> None:
        """Record the end of a connection, on which the client has seen the state `last_zxid`."""
        # If the connection has ended before all watches were restored, some watches have missed events up to
        # `last_zxid`. The next server must then compare with the older zxid again.
        if self._last_restore is None or self._last_restore.state is RequestState.ANSWERED:
            self._watched_zxid = last_zxid
        self._watches.on_disconnected(last_zxid)


def _requests_that_set(watch: ServerWatch) -> list[tuple[OpCode, str]]:
    """Return the opcode and the path of each request that can set this watch."""
    match watch.type:
        case WatcherType.HISTORY_GREW:
            return [(OpCode.READ_CHANGES, watch.path)]
        case WatcherType.ITEM_FREE:
            return [(OpCode.CLAIM, watch.path)]
        case WatcherType.CHILDREN:
            return [(OpCode.GET_CHILDREN2, watch.path)]
        case _:
            contender_prefix = watch.path[:-SEQUENCE_DIGITS]
            queue_directory = parent_of(parent_of(watch.path))
            return [
                (OpCode.GET_DATA, watch.path),
                (OpCode.EXISTS, watch.path),
                (OpCode.CONTEND, contender_prefix),
                (OpCode.LOCK_STATUS, contender_prefix),
                (OpCode.CLAIM, queue_directory),
            ]
