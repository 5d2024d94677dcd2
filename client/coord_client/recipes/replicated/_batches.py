"""The format of one log entry of a state machine: the commands that a replica has submitted together.

    format (1)     1
    id (16)        random; the replica recognizes its own batch by it
    version (4)    `version` of the replica; digests of different versions are not compared
    position (8)   position of the replica's newest digest
    digest (16)    digest of the replica's state after the entry at that position
    for each command:
        length (4)
        command    as the codec for commands has encoded it

All numbers are big-endian.
"""

from collections.abc import Iterable
from struct import Struct
from typing import Final, NamedTuple

FORMAT: Final = 1
ID_BYTES: Final = 16
DIGEST_BYTES: Final = 16
MAX_VERSION: Final = 2**32 - 1

_HEAD: Final = Struct(f">B{ID_BYTES}sIQ{DIGEST_BYTES}s")
_LENGTH: Final = Struct(">I")


class Digest(NamedTuple):
    """Hash of the encoded state after the entry at `position`."""

    version: int
    position: int
    value: bytes


def encode_batch(batch_id: bytes, digest: Digest, commands: Iterable[bytes]) -> bytes:
    pieces = [_HEAD.pack(FORMAT, batch_id, *digest)]
    for command in commands:
        pieces += (_LENGTH.pack(len(command)), command)
    return b"".join(pieces)


def decode_head(data: bytes) -> tuple[bytes, Digest]:
    """Return the id and the digest of a batch. Raises `ValueError`."""
    if len(data) < _HEAD.size or data[0] != FORMAT:
        raise ValueError(f"the entry is not a batch of commands in format {FORMAT}")
    _, batch_id, version, position, value = _HEAD.unpack_from(data)
    return batch_id, Digest(version, position, value)


def split_commands(data: bytes) -> list[bytes]:
    """Return the encoded commands of a batch. Raises `ValueError`."""
    commands, end = [], _HEAD.size
    while end + _LENGTH.size <= len(data):
        start = end + _LENGTH.size
        end = start + _LENGTH.unpack_from(data, end)[0]
        commands.append(data[start:end])
    if end != len(data):
        raise ValueError("the entry ends in the middle of a command")
    return commands
