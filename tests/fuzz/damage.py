"""Hypothesis strategies for damaged input: random bytes, and valid bytes that were truncated, changed or extended."""

from itertools import pairwise
from struct import pack

from hypothesis import strategies as st

from coord_protocol.frames import REQUEST_HEADER, frame
from coord_protocol.multi import encode_multi_request
from coord_protocol.numbering import FIRST_NUMBERED_XID, TRAILER
from coord_protocol.requests import ConnectRequest, OpCode
from tests.protocol.records import IN_MULTI, REQUESTS
from tests.protocol.strategies import NUMBERS, TEXTS, records_of

NOISE = st.binary(max_size=60)

_LENGTHS = st.sampled_from([-(2**31), -1, 0, 1, 2**20, 2**30, 2**31 - 1]).map(lambda number: pack(">i", number))
"""Invalid lengths and counts, some of which request much memory."""


@st.composite
def damaged(draw: st.DrawFn, whole: st.SearchStrategy[bytes]) -> bytes:
    """Valid bytes that are mostly damaged: truncated, with flipped bits, with a wrong length, or with extra bytes."""
    data = bytearray(draw(whole))
    match draw(st.sampled_from(["as it is", "cut", "flip", "lie", "more"])):
        case "cut":
            del data[draw(st.integers(0, len(data))) :]
        case "flip" if data:
            for place in draw(st.lists(st.integers(0, len(data) - 1), min_size=1, max_size=4)):
                data[place] ^= 1 << draw(st.integers(0, 7))
        case "lie" if len(data) >= 4:
            place = draw(st.integers(0, len(data) - 4))
            data[place : place + 4] = draw(_LENGTHS)
        case "more":
            data += draw(NOISE)
    return bytes(data)


_TRAILERS = st.builds(TRAILER.pack, *(NUMBERS[code] for code in "qqi?"))

OPCODES = st.sampled_from([int(opcode) for opcode in OpCode]) | NUMBERS["i"]

_WRITES_OF_A_MULTI = [*IN_MULTI, OpCode.CREATE2, OpCode.CREATE_TTL]


@st.composite
def bodies(draw: st.DrawFn, opcode: int) -> bytes:
    """A body for a request with this opcode."""
    if opcode in (OpCode.MULTI, OpCode.MULTI_READ):
        parts = draw(st.lists(st.sampled_from(_WRITES_OF_A_MULTI), max_size=3))
        return encode_multi_request((part, draw(records_of(REQUESTS[part]))) for part in parts)
    record = REQUESTS.get(OpCode(opcode)) if opcode in set(OpCode) else None
    encoded: bytes = draw(NOISE) if record is None else draw(records_of(record)).encode()
    return encoded


@st.composite
def requests(draw: st.DrawFn) -> bytes:
    """A complete request frame with an arbitrary body, which may be numbered."""
    opcode, is_numbered = draw(OPCODES), draw(st.booleans())
    body = draw(damaged(st.tuples(bodies(opcode), _TRAILERS if is_numbered else st.just(b"")).map(b"".join)))
    return frame(REQUEST_HEADER.pack(FIRST_NUMBERED_XID if is_numbered else draw(NUMBERS["i"]), opcode) + body)


HANDSHAKES = damaged(
    st.builds(
        ConnectRequest,
        st.sampled_from([0, 1000]) | NUMBERS["i"],
        NUMBERS["q"],
        NUMBERS["i"],
        st.just(0) | NUMBERS["q"],
        st.none() | st.binary(max_size=20),
        st.sampled_from([None, False, True]),
    ).map(lambda request: request.encode())
).map(frame)

TALK = st.lists(requests() | damaged(requests()) | TEXTS.map(str.encode), max_size=6)


def cut_up(data: bytes, cuts: list[int]) -> list[bytes]:
    """Split the data into pieces, as a network may do."""
    edges = [0, *sorted({min(cut, len(data)) for cut in cuts}), len(data)]
    return [data[start:end] for start, end in pairwise(edges) if start < end]
