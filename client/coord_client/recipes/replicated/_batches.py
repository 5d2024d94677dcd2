"""The format of one log entry of a state machine: the commands that a replica has submitted together.

    magic (4)      `MAGIC`
    id (16)        random; the replica recognizes its own batch by it
    follows (8)    to ask for a checkpoint after this entry: the position of the previous checkpoint; otherwise -1
    for each command:
        skipped (1)  1 if an operator has told all replicas to skip the command
        length (4)
        command      as the codec for commands has encoded it

All numbers are big-endian.
"""

from struct import Struct
from typing import Final, NamedTuple

MAGIC: Final = b"CRB1"
ID_BYTES: Final = 16
NO_CHECKPOINT: Final = -1

_HEAD: Final = Struct(f">4s{ID_BYTES}sq")
_COMMAND: Final = Struct(">?I")


class Batch(NamedTuple):
    """One entry of the log. The module's docstring describes its fields."""

    id: bytes
    follows: int
    commands: list[bytes]
    skipped: tuple[int, ...] = ()
    """Offsets of the skipped commands."""

    def encode(self) -> bytes:
        pieces = [_HEAD.pack(MAGIC, self.id, self.follows)]
        for offset, command in enumerate(self.commands):
            pieces += (_COMMAND.pack(offset in self.skipped, len(command)), command)
        return b"".join(pieces)


FOREIGN: Final = Batch(b"", NO_CHECKPOINT, [])
"""Stands for an entry that no replica has written. All replicas pass over such an entry."""


def decode_batch(data: bytes) -> Batch:
    """Return the batch in an entry, or `FOREIGN`."""
    if len(data) < _HEAD.size or not data.startswith(MAGIC):
        return FOREIGN
    _, batch_id, follows = _HEAD.unpack_from(data)
    commands: list[bytes] = []
    skipped, end = [], _HEAD.size
    while (start := end + _COMMAND.size) <= len(data):
        is_skipped, length = _COMMAND.unpack_from(data, end)
        if is_skipped:
            skipped.append(len(commands))
        end = start + length
        commands.append(data[start:end])
    return Batch(batch_id, follows, commands, tuple(skipped)) if end == len(data) else FOREIGN
