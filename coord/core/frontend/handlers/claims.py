"""Converts a claim of an item into its command, and sets the claim's watch (`coord_protocol.queues`)."""

from functools import partial

from coord.core.frontend import reply_encoding
from coord.core.frontend.connection import Pause
from coord.core.frontend.connections import Connections
from coord.core.frontend.handlers.consumers import ConsumerWakeups
from coord.core.frontend.handlers.writes import Proposal, WriteHandler
from coord.core.frontend.reply_encoding import EncodeOutcome
from coord.core.frontend.request import BODY, Caller
from coord.core.state.log import command_bodies as bodies
from coord.core.state.outcomes import Claimed, Outcome
from coord.core.state.znodes.watches import TooManyWatches
from coord_protocol.errors import Code, MarshallingError
from coord_protocol.queues import MAX_TEXT_LENGTH, ClaimRequest, ClaimResponse, Health


def claim_handler(connections: Connections, wakeups: ConsumerWakeups) -> WriteHandler:
    def encoder_for(caller: Caller, frame: bytes) -> EncodeOutcome:
        # The request is not kept: its holder may have a megabyte, which no memory limit would count.
        request = ClaimRequest.decode(frame, BODY)
        return partial(_watch_and_reply, connections, wakeups, caller, request.path, request.waits)

    return WriteHandler(_command, reply_encoding.done, encoder_for=encoder_for)


def _command(caller: Caller, frame: bytes) -> Proposal:
    request = ClaimRequest.decode(frame, BODY)
    try:
        health = Health(request.health)
    except ValueError as error:
        raise MarshallingError(request.path, str(error)) from None
    return bodies.Claim(request.path, request.holder[:MAX_TEXT_LENGTH], request.retry_delay_ms, health), 1


def _watch_and_reply(
    connections: Connections,
    wakeups: ConsumerWakeups,
    caller: Caller,
    directory: str,
    waits: bool,
    xid: int,
    zxid: int,
    outcome: Outcome,
) -> bytes:
    """Set the watch at the moment when the claim is applied, so that it misses no change, and return the reply."""
    if type(outcome) is Code:
        return reply_encoding.error(xid, zxid, outcome)

    # An empty path means that the claim got no item.
    claimed = outcome if isinstance(outcome, Claimed) else Claimed("", 0, None, "")
    connection = connections.table.get(caller.connection)
    if connection is None or Pause.OUTPUT_FULL in connection.pauses:
        # Pipelined claims of a few bytes could ask for gigabytes. The client reads the item when its output has room.
        claimed = Claimed(claimed.path, claimed.attempt, None, "")

    # A holder watches its claim. A waiting consumer that got no item watches the queue.
    is_watched = connection is not None and (bool(claimed.path) or waits)
    if is_watched:
        add = connections.watches.add_data if claimed.path else connections.watches.add_consumer
        try:
            add(caller.connection, claimed.path or directory)
        except TooManyWatches:
            is_watched = False
    if is_watched and not claimed.path:
        wakeups.on_refused(directory)

    response = ClaimResponse(claimed.path, claimed.attempt, claimed.data, claimed.error, is_watched)
    return reply_encoding.ok(xid, zxid, response.encode())
