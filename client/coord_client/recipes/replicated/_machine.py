"""One replica's state, without I/O: applies commands, and compares the state with the states of other replicas.

A replica computes digests of its encoded state, and writes its newest digest into each of its batches. The other
replicas compare that digest with their own digest for the same position.

A digest takes time in proportion to the state. So a small state gets a digest after each entry, and a larger state only
at each multiple of a power of two. If one replica uses multiples of 4 and another replica multiples of 8, they can
still compare their states at the multiples of 8.

Digests cannot show what the encoding leaves out. So a replica also checks that its state survives being encoded and
decoded: before each snapshot, and after some of the first entries, so that even a short test finds such a mistake.
"""

from collections.abc import Sequence
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from coord_client.recipes.codec import Codec
from coord_client.recipes.replicated._batches import DIGEST_BYTES, Digest
from coord_client.recipes.replicated._comparison import find_difference
from coord_protocol.errors import StateDiverged, UnsupportedState

DIGESTED_BYTES_PER_ENTRY: Final = 2048
"""Limit for the bytes of state that a replica encodes for digests, on average for each entry."""

KEPT_DIGESTS: Final = 1024
"""Digests that a replica keeps. A batch from a replica that was further behind is not compared."""

CHECKED_POSITIONS: Final = frozenset({0, 1, 2, 3, 4, 8, 16, 32, 64, 128, 256, 512})
"""Positions at which a replica checks that a snapshot would restore its state."""


class MachineSpec(NamedTuple):
    """The arguments of `Client.replicated` that describe the state."""

    codec: Codec[Any]
    is_plain_data: bool
    """Whether a decoded state must have the same attributes. A codec of the user may leave out what it can rebuild."""
    version: int


class Raised(NamedTuple):
    """The outcome of a command for which `apply` has raised an exception."""

    error: Exception


class Machine:
    """The state after the entries up to `position`."""

    def __init__(self, path: str, state: Any, spec: MachineSpec) -> None:
        self._path = path
        self._spec = spec
        self.state = state
        self.position = 0
        self.digests: dict[int, Digest] = {}
        """Recent digests by position, the oldest first."""
        self._digest_interval = 1
        """Number of entries between two digests; a power of two."""
        self._equal_at: int | None = None
        """Highest position at which a comparison has found equal states."""
        self._after_entry()

    @property
    def newest_digest(self) -> Digest:
        return next(reversed(self.digests.values()))

    def apply(self, commands: Sequence[Any]) -> list[Any]:
        """Apply the commands of the next entry. Return the result of each command, or a `Raised`.

        Raises `UnsupportedState`.
        """
        outcomes = []
        for command in commands:
            try:
                outcomes.append(self.state.apply(command))
            except MemoryError:
                raise  # the other replicas may have applied the command
            except Exception as error:
                outcomes.append(Raised(error))
        self.position += 1
        self._after_entry()
        return outcomes

    def compare(self, theirs: Digest) -> None:
        """Raise `StateDiverged` if this replica had another state at the position of a digest."""
        ours = self.digests.get(theirs.position)
        if ours == theirs:
            self._equal_at = max(self._equal_at or 0, theirs.position)
        elif ours is not None and ours.version == theirs.version:
            raise StateDiverged(self._path, theirs.position, self._equal_at)

    def snapshot(self) -> tuple[int, bytes]:
        """Return the position and the encoded state. Raises `UnsupportedState` if they would not restore the state."""
        return self.position, self._encode(is_checked=True)

    def restore(self, position: int, data: bytes) -> None:
        """Replace the state by a snapshot. Raises the errors of the codec."""
        assert position > self.position, "a replica never returns to an older state"
        self.state = self._spec.codec.decode(data)
        self.position = position
        self._adapt_interval(len(data))

    def _after_entry(self) -> None:
        """Take a digest and check the encoding, if this position is due for that."""
        is_checked = self.position in CHECKED_POSITIONS
        if self.position % self._digest_interval and not is_checked:
            return
        data = self._encode(is_checked=is_checked)
        value = blake2b(data, digest_size=DIGEST_BYTES).digest()
        self.digests[self.position] = Digest(self._spec.version, self.position, value)
        if len(self.digests) > KEPT_DIGESTS:
            del self.digests[next(iter(self.digests))]
        self._adapt_interval(len(data))

    def _encode(self, *, is_checked: bool) -> bytes:
        try:
            data = self._spec.codec.encode(self.state)
            problem = self._find_loss(data) if is_checked else None
        except Exception as error:  # a codec may raise anything
            raise UnsupportedState(self._path, self.position, describe(error)) from error
        if problem is not None:
            raise UnsupportedState(self._path, self.position, problem)
        return data

    def _find_loss(self, data: bytes) -> str | None:
        """Describe what the state would lose in a snapshot with this data; None if it would lose nothing."""
        encode, decode = self._spec.codec
        copy = decode(data)
        if not self._spec.is_plain_data:
            return None if encode(copy) == data else "decoding the state and encoding it again gives different bytes"
        difference = find_difference(self.state, copy)
        return difference and f"{type(self.state).__name__}{difference}"

    def _adapt_interval(self, state_bytes: int) -> None:
        self._digest_interval = 1 << (state_bytes // DIGESTED_BYTES_PER_ENTRY).bit_length()


def describe(error: BaseException) -> str:
    """Return the text of a codec's error. cattrs raises groups, whose own text does not name the cause."""
    if isinstance(error, BaseExceptionGroup):
        return f"{error.message}: {'; '.join(map(describe, error.exceptions))}"
    return f"{type(error).__name__}: {error}"
