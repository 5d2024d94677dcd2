"""Commands of this server's clients that are not applied yet.

Commands are numbered 1, 2, 3 … during the life of this process (its incarnation). The commands of one turn are sealed
into a *block*, or into several blocks if they are long. Blocks go to the leader: into its next entry batch if this
member is the leader, otherwise in a `Forward` message. A block stays here until it is applied. All blocks are sent
again, in order, whenever they may have been lost: the leader changed, the link to the leader broke, or the leader did
not answer in time. The state machine remembers the last applied number of every member, so a block that arrives twice
is applied once, and a block that arrives without its predecessors is not applied. Each command therefore has exactly
one outcome, in the order of the numbers, also across leader changes.

While more than `max_bytes` are outstanding, no further block is sealed. This limits what is sent to a new leader at
once.
"""

from collections import deque
from typing import Annotated, Final

import msgspec

from coord.core.frontend.connection import SLOT_BYTES, Slot
from coord.core.limits import Limit
from coord.core.state.log import commands
from coord.core.state.machine import OnOutcome
from coord.core.state.outcomes import ignore_outcome

MAX_SEALED_BYTES: Final[Annotated[int, Limit(is_scaled=True, smallest=1)]] = 512 * 1024
"""Bytes of commands that one turn passes to the log. Further commands wait for the next turn, so that they delay no
heartbeat: a megabyte takes 10 ms to encode, send and write."""


class SealedBlock(msgspec.Struct, frozen=True, gc=False):
    """An encoded block that is not completely applied yet."""

    block: bytes
    last: int
    """Number of the last command in the block."""

    size: int
    """Memory of the block in bytes, including the slots of its commands."""

    sealed_at: float


class CommandQueue:
    """The commands of this server that are not applied yet, and the receivers of their outcomes."""

    def __init__(self, member: int, incarnation: int, max_bytes: int) -> None:
        self.member = member
        self.incarnation = incarnation
        self.receivers: deque[Slot | OnOutcome] = deque()
        """The receiver of each command that is not applied yet, in the order of the commands."""
        self.outstanding_bytes = 0
        """Memory of all sealed blocks in bytes, including the slots of their commands."""
        self.is_full = False
        """Whether `outstanding_bytes` is above `max_bytes`."""
        self._max_bytes = max_bytes
        self._unsealed: list[bytes] = []
        """Commands that are not sealed yet."""
        self._sealed: deque[SealedBlock] = deque()
        self._has_leftover = False
        """Whether commands wait for the next turn because of `MAX_SEALED_BYTES`. No requests are read meanwhile, or the
        waiting commands could grow without a limit."""
        self.is_congested = False
        """Whether so many commands are not applied yet that no more requests should be read from clients."""
        self._next_number = 1
        """Number of the first command in `_unsealed`."""
        self.applied = 0
        """Number of the last applied command."""

    def add(self, command: bytes, receiver: Slot | OnOutcome = ignore_outcome) -> None:
        """Add a command, which `CommandSender.send` passes to the leader at the end of the turn.

        Its outcome is the reply to the write in a `Slot`, or is passed to a function.
        """
        self._unsealed.append(command)
        self.receivers.append(receiver)

    @property
    def last_number(self) -> int:
        """Number of the last added command."""
        return self._next_number - 1 + len(self._unsealed)

    @property
    def can_seal(self) -> bool:
        """Whether `seal` would return a block."""
        return bool(self._unsealed) and not self.is_full

    def seal(self, now: float) -> list[bytes]:
        """Seal the added commands into blocks, as far as there is room, and return the new blocks. They are kept until
        applied. After `MAX_SEALED_BYTES`, the rest follows in the next turn."""
        blocks: list[bytes] = []
        if not self._unsealed:
            return blocks

        limit = self.outstanding_bytes + MAX_SEALED_BYTES
        while self._unsealed and not self.is_full and self.outstanding_bytes < limit:
            block_commands = self._take_block_commands()
            block = commands.block(self.member, self.incarnation, self._next_number, block_commands)
            count = len(block_commands)
            self._next_number += count
            sealed = SealedBlock(block, self._next_number - 1, len(block) + SLOT_BYTES * count, now)
            self._sealed.append(sealed)
            self.outstanding_bytes += sealed.size
            self.is_full = self.outstanding_bytes > self._max_bytes
            blocks.append(block)

        self._has_leftover = bool(self._unsealed)
        self.is_congested = self.is_full or self._has_leftover
        assert len(self.receivers) == self.last_number - self.applied, "each command has a receiver"
        return blocks

    def _take_block_commands(self) -> list[bytes]:
        """Remove and return the next commands for one block: as many as fit, or a single command that is longer than a
        block."""
        unsealed = self._unsealed
        if len(unsealed) <= commands.MAX_BLOCK_COUNT and sum(map(len, unsealed)) <= commands.MAX_BLOCK_BYTES:
            self._unsealed = []
            return unsealed

        count = size = 0
        for command in unsealed[: commands.MAX_BLOCK_COUNT]:
            size += len(command)
            if size > commands.MAX_BLOCK_BYTES and count:
                break
            count += 1
        self._unsealed = unsealed[count:]
        return unsealed[:count]

    def longest_wait(self, now: float) -> float:
        """Return the seconds for which the oldest unapplied block has waited; 0 if all blocks are applied."""
        return now - self._sealed[0].sealed_at if self._sealed else 0.0

    def unapplied(self) -> list[bytes]:
        """Return all blocks that may have to be sent again, oldest first."""
        return [sealed.block for sealed in self._sealed]

    def take_applied(self) -> Slot | OnOutcome:
        """Remove and return the receiver of the command that was just applied, which is always the oldest command."""
        self.applied += 1
        return self.receivers.popleft()

    def skip(self, last_seq: int) -> None:
        """Drop all commands up to the number `last_seq`. They were applied as part of a snapshot, so their outcomes
        are unknown."""
        assert last_seq < self._next_number, "only commands that were sent can be applied"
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
        assert self.outstanding_bytes >= 0, "the size of a block is subtracted once"
        assert bool(sealed) == bool(self.outstanding_bytes), "only unapplied blocks count as outstanding"
        self.is_full = self.outstanding_bytes > self._max_bytes
        self.is_congested = self.is_full or self._has_leftover
        return True
