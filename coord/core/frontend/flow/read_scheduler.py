"""Decides at which moment a read is answered, so that it keeps its place among the writes of its connection.

A read behind a write is answered in the middle of an entry batch, before the next write is applied. That work cannot be
put off, so only few and cheap reads may wait there (`MAX_QUEUED_BYTES`). Any other read blocks its connection until all
earlier requests are answered. That delays all callers of a client, so `ReadHandler.weigh` knows each common read.
"""

from functools import partial

from coord.core.frontend.connection import MAX_QUEUED_BYTES, SLOT_BYTES, Answer, Connection, Served, Slot
from coord.core.frontend.flow.reply_queue import ReplyQueue
from coord.core.frontend.handlers.reads import ReadHandler
from coord.core.frontend.operations import Operation
from coord.core.frontend.turn.clock import TurnClock


class ReadScheduler:
    """Serves the reads of one view."""

    def __init__(self, reads: ReadHandler, clock: TurnClock, replies: ReplyQueue) -> None:
        self.reads = reads
        self.handlers = reads.handlers
        self._clock = clock
        self._replies = replies

    def serve(
        self, connection: Connection, operation: Operation, xid: int, frame: bytes, answer: Answer | None = None
    ) -> Served:
        """Answer a read as soon as the earlier requests of its connection are answered, by default with its handler."""
        answer = answer or self.handlers[operation.opcode]
        queue = connection.queue

        if not queue.pending:
            self._replies.answer_read(connection, operation, answer, xid, frame)
            return Served.FAST if operation.is_cheap and not connection.outbox.large_bytes else Served.SLOW

        # Estimate the reply's size. The read may return the data of a long write that is still pending.
        weight = SLOT_BYTES + len(frame) + self.reads.weigh(operation, frame)
        if queue.longest_write:
            weight = max(weight, queue.longest_write)
        if queue.weight + weight > MAX_QUEUED_BYTES:
            return connection.block()

        now = self._clock.now
        self._replies.append(Slot(connection, xid, now, answer=answer, frame=frame, weight=weight, read=operation))
        return Served.FAST

    def serve_when_current(self, connection: Connection, operation: Operation, xid: int, frame: bytes) -> Served:
        """Answer a read when this server has applied all entries that are committed now."""
        replies = self._replies
        queue = connection.queue
        weight = len(frame) + self.reads.weigh(operation, frame)
        if queue.weight + weight <= MAX_QUEUED_BYTES:
            slot = replies.reserve(connection, xid, frame=frame, weight=weight)
            slot.read = operation
            replies.when_current(slot, partial(replies.settle, slot, self.handlers[operation.opcode]))
            return Served.FAST

        if not queue.pending:
            # The reply is long, and may need several turns, so a placeholder waits for the quorum round, and the read
            # is then served again, as a read that needs no round.
            queue.confirmed_xid = xid
            placeholder = replies.reserve(connection, xid)
            replies.when_current(placeholder, partial(replies.withdraw, placeholder))
        return connection.block()
