"""Requests with another consistency than the default: CRDT writes, and checks of how recent a read is."""

from enum import IntEnum
from struct import unpack_from
from typing import Annotated, Final

from coord_protocol.errors import MarshallingError
from coord_protocol.jute import Custom, Record, buffer, int32, int64, pathname
from coord_protocol.policies import DataType
from coord_protocol.records import OPEN_ACL_UNSAFE, RequestAclsField

_DATA_TYPES: Final = (DataType.COUNTER, DataType.MAXIMUM, DataType.REGISTER, DataType.SET, None)
"""The types by their numbers on the wire. Add a new type at the end."""


def _encode_type(type_: DataType | None) -> bytes:
    return bytes([_DATA_TYPES.index(type_)])


def _decode_type(frame: bytes, offset: int) -> tuple[DataType | None, int]:
    (number,) = unpack_from("B", frame, offset)
    if number >= len(_DATA_TYPES):
        raise MarshallingError(detail=f"{number} is not the number of a CRDT type")
    return _DATA_TYPES[number], offset + 1


OptionalDataType = Annotated[DataType | None, Custom(_encode_type, _decode_type)]
"""A CRDT data type as one byte: 0 counter, 1 max, 2 register, 3 set, 4 None."""


class CrdtRequest(Record):
    """Write to a CRDT znode (`coord_protocol.policies`), or only read it if `data` is null.

    A write creates the znode if necessary. It also needs the permission READ, because the response contains data.

    `client`, `number`: a random id of the client's connection, and the number of this counter addition on that
    connection. They make the addition idempotent: if the connection is lost before the reply, the client sends the same
    request on its next connection, and the addition counts once. `first`: the lowest number for which the client was
    still waiting for a reply when it made this request.

    `seen`: `CrdtResponse.seen` of an earlier response. A write to a register does not replace the texts that other
    clients have written since that response. With null, the write replaces all texts that the server shows.

    `type`: the request is refused unless the subtree has this type. The types counter, max, register and set have the
    numbers 0 to 3, and 4 stands for any type.

    `default_acl`: if the znode does not exist, the request is refused unless the znode would inherit this ACL. The open
    ACL stands for any ACL.
    """

    path: pathname
    data: buffer
    client: buffer
    number: int64
    first: int64
    seen: buffer
    type: OptionalDataType = None
    default_acl: RequestAclsField = OPEN_ACL_UNSAFE


class CrdtResponse(Record):
    """Data of the znode after the write, and a value for `CrdtRequest.seen`."""

    data: buffer
    seen: buffer


class FreshnessRequest(Record):
    """Ask the server to check how recent its state is, before it answers the read that follows on this connection.

    `check`: a `ConsistencyCheck`. `max_age_ms`: maximum accepted age of the server's state (`StaleState`); -1 for any.
    """

    check: int32
    max_age_ms: int64


class ConsistencyCheck(IntEnum):
    """The check that a server makes for a `FreshnessRequest`, according to the consistency of the read."""

    ANY = 0
    LINEARIZABLE = 1
    """Wait until the server has applied all writes committed before this request."""
    LEADER = 2
    """Wait as for `LINEARIZABLE`, but refuse the request unless this server is the leader (`NotLeader`)."""


class Freshness(Record):
    """The server's member id, and the age of its state.

    `age_ms`: the server has all writes that were acknowledged more than this long before the request arrived; -1 if no
    leader has confirmed the server's state since the server started.
    """

    member: int32
    age_ms: int64
