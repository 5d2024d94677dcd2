"""Serves a client that joins the queue of a lock (`coord_protocol.turns`)."""

from functools import partial

from coord.core.frontend import reply_encoding
from coord.core.frontend.connections import Connections
from coord.core.frontend.flow.reply_queue import ReplyQueue
from coord.core.frontend.handlers.reads import ReadHandler
from coord.core.frontend.handlers.writes import MultiRules, WriteHandler, contend
from coord.core.frontend.request import Caller
from coord.core.state.outcomes import Created, Outcome
from coord.core.state.znodes.watches import TooManyWatches
from coord_protocol.paths import SEQUENCE_DIGITS


def contend_handler(
    rules: MultiRules, reads: ReadHandler, connections: Connections, replies: ReplyQueue
) -> WriteHandler:
    """Return the handler of contend."""

    def watch_and_reply(caller: Caller, xid: int, zxid: int, outcome: Outcome) -> bytes:
        """Set the watches at the moment when the command is applied, so that they miss no change."""
        if not isinstance(outcome, Created):
            return reply_encoding.done(xid, zxid, outcome)
        try:
            is_open = caller.connection in connections.table
            return reads.answer_turn(caller, xid, outcome.path[:-SEQUENCE_DIGITS], watch=is_open)
        except TooManyWatches as error:
            return replies.encode_refusal(caller, error)(xid, zxid)

    return WriteHandler(
        partial(contend, rules), reply_encoding.done, encoder_for=lambda caller, _: partial(watch_and_reply, caller)
    )
