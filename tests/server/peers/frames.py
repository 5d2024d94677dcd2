"""Frames between members for tests, and an example of each message."""

from typing import Any
from zlib import crc32

from coord.core.raft.membership import Configuration, encode_configuration
from coord.core.raft.types import MemberId
from coord.core.replica.messages import PeerMessage
from coord.server.peers.codec import decode_frame, encode_frame
from coord_protocol.frames import LENGTH

_CONFIGURATION = encode_configuration(Configuration((MemberId(1), MemberId(2))))
_DELTA_ID = [1, 77, 2]
_ENTRIES = {
    "/sum": [1, [0, 1, 5, 2, 0]],
    "/highest": [2, [1, 1, 9, 282]],
    "/text": [3, [2, 1, "1.4d", {7: "text"}, {"2.4e": 6}, 0]],
    "/element": [4, [3, 1, 564]],
}
_CHANGES = [_DELTA_ID, _ENTRIES, {b"client": [1, {1: ["/sum", 5, 1, 1]}]}]

EXAMPLES: dict[str, tuple[int, dict[str, Any]]] = {
    "Append": (
        0,
        {
            "term": 3,
            "prev_index": 7,
            "prev_term": 2,
            "commit_index": 6,
            "round": 4,
            "batches": [[8, 2, 2, b"ab", False], [10, 1, 3, _CONFIGURATION, True]],
            "durable_index": 9,
        },
    ),
    "AppendReply": (1, {"term": 3, "round": 4, "match_index": 7}),
    "AppendRejected": (2, {"term": 3, "round": 4, "prev_index": 7, "hint_index": 5, "hint_term": 2}),
    "RequestPreVote": (3, {"term": 3, "last_index": 7, "last_term": 2}),
    "PreVoteReply": (4, {"term": 3, "granted": True}),
    "RequestVote": (5, {"term": 3, "last_index": 7, "last_term": 2, "transfer": False, "attempt": 2}),
    "VoteReply": (6, {"term": 0, "granted": False, "attempt": 0}),
    "TimeoutNow": (7, {"term": 3}),
    "ReadIndex": (8, {"term": 3, "read_batch": 55}),
    "ReadIndexReply": (9, {"term": 3, "read_batch": 55, "index": 7}),
    "NewerTerm": (10, {"term": 3}),
    "OfferSnapshot": (11, {"term": 3, "round": 4, "index": 7, "snapshot_term": 2}),
    "RecoveringReply": (12, {"integrity": 2, "incarnation": 99, "reply": [6, 0, False, 0]}),
    "SetIntegrity": (13, {"term": 3, "integrity": 0, "incarnation": 99}),
    "Forward": (64, {"block": b"commands"}),
    "FetchSnapshot": (65, {"log_id": [7, 2], "id": 88, "offset": 10, "length": 5}),
    "SnapshotChunk": (66, {"log_id": [7, 2], "id": 88, "size": 15, "offset": 10, "data": b"state"}),
    "NoDiskSpace": (67, {}),
    "CompareState": (69, {"index": 7}),
    "StateDigested": (70, {"index": 7, "digest": bytes(16)}),
    "StateDiffers": (73, {"index": 7}),
    "Deltas": (
        76,
        {
            "writer": "4294967295.3fffffffffffffff",
            "parts": [[0, 5, _CHANGES]],
            "positions": [[_DELTA_ID, 5]],
            "receiver": "",
            "acknowledged": [[_DELTA_ID, 4]],
            "number": 9,
            "answered": 8,
        },
    ),
    "ChainReport": (77, {"index": 7, "stable": 6}),
    "RelayedAppend": (78, {"append": [0, 3, 7, 2, 6, 4, [[8, 2, 3, b"ab", False]], 0], "route": [2, 3]}),
    "FetchHistory": (79, {"zxid": 7, "skip": 2, "offset": 0, "length": 9}),
    "HistoryPart": (80, {"fetch": [79, 7, 2, 0, 9], "size": 8, "head_size": 4, "checksum": 5, "data": b"headbody"}),
}
"""Tag and fields of a valid message of each class, as they are sent. A change needs a new version of the protocol."""


def example(name: str, **changes: Any) -> list[Any]:
    """Return the array that is sent for the example of a class, with other values in some fields."""
    tag, fields = EXAMPLES[name]
    assert changes.keys() <= fields.keys()
    return [tag, *(fields | changes).values()]


def checked(content: bytes) -> bytes:
    """Return a frame with a correct checksum, without its length."""
    return content + crc32(content).to_bytes(4, "little")


def transmitted[Sent: PeerMessage](message: Sent) -> Sent:
    """Return a message as another member decodes it. Raises `MalformedMessage`."""
    (decoded,) = decode_frame(encode_frame([message])[LENGTH.size :])
    assert isinstance(decoded, type(message))
    return decoded
