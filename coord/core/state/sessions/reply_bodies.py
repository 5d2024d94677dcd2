"""The records of the replies to writes. The client's server sends them, and the state remembers them."""

from itertools import starmap
from typing import Final

from coord.core.state.log.command_bodies import AcquireLease, Body, OnLease
from coord.core.state.log.commands import BodyDecoders, decode_operations, path_of
from coord.core.state.outcomes import Claimed, Created, MultiDone, MultiFailed, Outcome
from coord.core.state.znodes.znode import Znode
from coord_protocol.extensions.znodes import AddResponse
from coord_protocol.frames import LENGTH
from coord_protocol.leases import MAX_REPLY_NAME_LENGTH, LeaseResponse
from coord_protocol.multi import END, encode_multi_failure, encode_result
from coord_protocol.queues import ClaimResponse
from coord_protocol.requests import OpCode

_FIXED_BYTES: Final = 100
"""Upper bound for the fields of one result other than the path of its command."""

_LEASE_RESPONSE_BYTES: Final = _FIXED_BYTES + 4 * MAX_REPLY_NAME_LENGTH
"""Upper bound for a `LeaseResponse`, in which one of the two names is always empty."""


def body_fits(command: Body, max_bytes: int, decoders: BodyDecoders) -> bool:
    """Return whether each outcome of a command has a `body_of` of at most `max_bytes` bytes."""
    if isinstance(command, AcquireLease | OnLease):
        return max_bytes >= _LEASE_RESPONSE_BYTES

    size = len(END)
    for operation in decode_operations(command, decoders):
        size += _FIXED_BYTES + len(path_of(operation).encode())
        if size > max_bytes:
            break
    return size <= max_bytes


def body_of(outcome: Outcome) -> bytes:
    """Return the record of the reply with this outcome; no bytes for an error.

    The record of a claim omits the item's data, which may be long, and which the client can read from the tree.
    """
    match outcome:
        case Znode():
            return outcome.stat_bytes()
        case MultiDone() | MultiFailed():
            return multi_body(outcome)
        case Created():
            return encoded_path(outcome) + outcome.znode.stat_bytes()
        case Claimed():
            return ClaimResponse(outcome.path, outcome.attempt, None, "", is_watched=False).encode()
        case LeaseResponse():
            return outcome.encode()
        case _:
            return b""


def encoded_path(created: Created) -> bytes:
    path = created.path.encode()
    return LENGTH.pack(len(path)) + path


def multi_body(outcome: MultiDone | MultiFailed) -> bytes:
    if isinstance(outcome, MultiFailed):
        return encode_multi_failure(outcome.count, outcome.position, outcome.code)
    if outcome.body is None:
        outcome.body = b"".join([*starmap(_multi_result, outcome.results), END])
    return outcome.body


def _multi_result(opcode: int, result: Outcome) -> bytes:
    """Encode the result of one operation with this opcode (`coord.core.frontend.handlers.writes`)."""
    if type(result) is Znode:
        return encode_result(OpCode.SET_DATA, result.stat_bytes())
    if type(result) is str:
        return encode_result(OpCode.ADD, AddResponse(result).encode())
    if type(result) is not Created:
        return encode_result(opcode)
    if opcode in (OpCode.CREATE, OpCode.CREATE_DELAYED):
        return encode_result(OpCode.CREATE, encoded_path(result))
    return encode_result(OpCode.CREATE2, encoded_path(result) + result.znode.stat_bytes())
