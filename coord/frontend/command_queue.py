"""Commands of this server's clients that are not applied yet.

Commands are numbered 1, 2, 3 … during the life of this process (its incarnation). The commands of one turn are sealed
into a *block*, or into several blocks if they are long. Blocks go to the leader: into its next entry batch if this
member is the leader, otherwise in a `Forward` message. A block stays here until it is applied. All blocks are sent
again, in order, whenever they may have been lost: the leader changed, the link to it broke, or it did not answer in
time. The state machine remembers the last applied number of every member, so a block that arrives twice is applied
once, and a block that arrives without its predecessors is not applied. Each command therefore has exactly one outcome,
in the order of the numbers, also across leader changes.

While more than `max_bytes` are outstanding, no further block is sealed. This limits what is sent to a new leader at
once.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

import msgspec

from coord.frontend.connection import SLOT_BYTES, Slot
from coord.tree import commands

MAX_SEALED_BYTES: Final = 512 * 1024
"""Bytes of commands after which no more are sealed in a turn. A megabyte takes 10 ms to encode, send and write."""

EncodeBlock = Callable[[int, int, int, list[bytes]], bytes]
"""Arguments: member, incarnation, number of the first command, commands."""


class Sealed(msgspec.Struct, frozen=True, gc=False):
    block: bytes
    last: int
    """Number of the last command in the block."""

    size: int
    """Memory of the block in bytes, including the slots of its commands."""


class CommandQueue:
    def __init__(self, member: int, incarnation: int, max_bytes: int, encode: EncodeBlock = commands.block) -> None:
        self._encode = encode
        self.member = member
        self.incarnation = incarnation
        self.slots: deque[Slot] = deque()
        """One slot per command that is not applied yet, in order of the command numbers."""
        self.outstanding_bytes = 0
        """Memory of all sealed blocks in bytes, including the slots of their commands."""
        self.is_full = False
        """Whether `outstanding_bytes` is above `max_bytes`."""
        self._max_bytes = max_bytes
        self._fresh: list[bytes] = []
        self._sealed: deque[Sealed] = deque()
        self.has_rest = False
        """Whether the latest call of `seal` has left commands."""
        self._next = 1
        self.applied = 0
        """Number of the last applied command."""

    def add(self, command: bytes, slot: Slot) -> None:
        self._fresh.append(command)
        self.slots.append(slot)

    def add_all(self, added: list[bytes], slot: Slot) -> int:
        """Add commands that share a slot. Return the number of the first one."""
        first = self._next + len(self._fresh)
        self._fresh += added
        self.slots += [slot] * len(added)
        return first

    @property
    def is_fresh(self) -> bool:
        """Whether `seal` has something to do."""
        return bool(self._fresh) and not self.is_full

    def seal(self) -> list[bytes]:
        """Seal the added commands into blocks, as far as there is room, and return the new blocks. They are kept until
        applied. After `MAX_SEALED_BYTES`, the rest follows in the next turn."""
        blocks: list[bytes] = []
        if not self._fresh:
            return blocks
        limit = self.outstanding_bytes + MAX_SEALED_BYTES
        while self._fresh and not self.is_full and self.outstanding_bytes < limit:
            fresh = self._take_fresh()
            block = self._encode(self.member, self.incarnation, self._next, fresh)
            count = len(fresh)
            self._next += count
            sealed = Sealed(block, self._next - 1, len(block) + SLOT_BYTES * count)
            self._sealed.append(sealed)
            self.outstanding_bytes += sealed.size
            self.is_full = self.outstanding_bytes > self._max_bytes
            blocks.append(block)
        self.has_rest = bool(self._fresh)
        assert len(self.slots) == self._next - 1 - self.applied + len(self._fresh), "each command has a slot"
        return blocks

    def _take_fresh(self) -> list[bytes]:
        """Remove and return the next commands for one block: as many as fit, or a single command that is longer than a
        block."""
        fresh = self._fresh
        if len(fresh) <= commands.MAX_BLOCK_COUNT and sum(map(len, fresh)) <= commands.MAX_BLOCK_BYTES:
            self._fresh = []
            return fresh
        count = size = 0
        for command in fresh[: commands.MAX_BLOCK_COUNT]:
            size += len(command)
            if size > commands.MAX_BLOCK_BYTES and count:
                break
            count += 1
        self._fresh = fresh[count:]
        return fresh[:count]

    def unapplied(self) -> list[bytes]:
        """Return all blocks that may have to be sent again, oldest first."""
        return [sealed.block for sealed in self._sealed]

    def take_applied(self) -> Slot:
        """Remove and return the slot of the command that was just applied, which is always the oldest."""
        self.applied += 1
        return self.slots.popleft()

    def skip(self, last_seq: int) -> None:
        """Drop the slots of all commands up to `last_seq`. They were applied as part of a snapshot, so their outcomes
        are unknown."""
        assert last_seq < self._next, "only commands that were sent can be applied"
        while self.applied < last_seq:
            self.take_applied()
        self.trim()

    def trim(self) -> bool:
        """Drop applied blocks. Return whether there were any."""
        sealed = self._sealed
        if not sealed or sealed[0].last > self.applied:
            return False
        while sealed and sealed[0].last <= self.applied:
            self.outstanding_bytes -= sealed.popleft().size
        assert self.outstanding_bytes >= 0, "a block is dropped once"
        assert bool(sealed) == bool(self.outstanding_bytes), "only blocks that are kept are outstanding"
        self.is_full = self.outstanding_bytes > self._max_bytes
        return True
