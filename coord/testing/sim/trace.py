"""Trace of a run: a digest for comparing runs, and readable lines."""

from collections.abc import Callable
from hashlib import blake2b
from struct import Struct

_HEAD = Struct("<dqq")


class Trace:
    """Running digest of all events of a run, in order.

    Two runs are identical if their digests are equal. The digest does not depend on Python's hash seed.
    """

    def __init__(self, write: Callable[[str], None] | None = None) -> None:
        """`write` is called with a line of text for each event."""
        self.count = 0
        """Number of events so far."""
        self.marks: dict[str, int] = {}
        """How often each rare situation was reached. A run that reaches none of them has tested little."""
        self._hash = blake2b(digest_size=8)
        self._write = write

    def record(self, now: float, kind: str, first: int = 0, second: int = 0, data: bytes = b"") -> None:
        """Add a frequent event, such as the arrival of `data`.

        `first` and `second` are numbers that describe the event, such as the ids of its sender and its receiver.
        """
        self.count += 1
        self._hash.update(kind.encode() + _HEAD.pack(now, first, second) + data)
        if self._write is not None:
            self._write(f"{now:11.6f}  {kind:<12} {first} {second} {len(data)} B")

    def log(self, now: float, line: str) -> None:
        """Add a rare event that is worth reading, such as a fault. The line is part of the digest."""
        self.count += 1
        self._hash.update(line.encode())
        if self._write is not None:
            self._write(f"{now:11.6f}  {line}")

    def mark(self, situation: str) -> None:
        """Count a rare situation in `marks`. This does not change the digest."""
        self.marks[situation] = self.marks.get(situation, 0) + 1

    @property
    def digest(self) -> str:
        return self._hash.hexdigest()
