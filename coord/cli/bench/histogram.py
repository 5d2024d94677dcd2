"""A latency histogram with fixed buckets: no sample is dropped, and memory does not grow with time.

Buckets are 1.024 µs wide (a power of two) up to 134 ms, so counting a value is one list update. Above 134 ms, each
octave (a range from a value to its double) has 128 buckets. Values are accurate to 1.024 µs or 0.8 %, whichever is
larger.
"""

from collections.abc import Iterator

FINE_SHIFT = 10
FINE_BELOW = 1 << 27  # nanoseconds
COARSE_BITS = 7
BUCKETS_PER_OCTAVE = 1 << COARSE_BITS
OCTAVES = 24  # number of octaves above FINE_BELOW; they cover more than three weeks


class Histogram:
    """A histogram of durations in nanoseconds."""

    __slots__ = ("_coarse", "fine")

    def __init__(self) -> None:
        self.fine = [0] * (FINE_BELOW >> FINE_SHIFT)
        """Counts by `value >> FINE_SHIFT`, for values below `FINE_BELOW`. It is public because `Load._poll` updates it
        directly; the measured gain is documented there."""
        self._coarse = [0] * (OCTAVES * BUCKETS_PER_OCTAVE)

    def add(self, value: int, count: int) -> None:
        """Add `count` samples of `value`."""
        if value < FINE_BELOW:
            self.fine[value >> FINE_SHIFT] += count
        else:
            octave = value.bit_length() - FINE_BELOW.bit_length()
            # The bits after the leading 1 select the bucket within the octave.
            leading_bits = value >> (value.bit_length() - 1 - COARSE_BITS)
            position = leading_bits - BUCKETS_PER_OCTAVE
            self._coarse[octave * BUCKETS_PER_OCTAVE + position] += count

    @property
    def count(self) -> int:
        return sum(self.fine) + sum(self._coarse)

    @property
    def mean(self) -> float:
        total = sum(high * count for high, count in self._buckets())
        return total / max(self.count, 1)

    @property
    def highest(self) -> int:
        return max((high for high, _ in self._buckets()), default=0)

    def quantile(self, share: float) -> int:
        """Return an upper bound of the quantile `share`, which is between 0 and 1. Return 0 without samples."""
        rank = share * self.count
        seen = 0
        for high, count in self._buckets():
            seen += count
            if seen >= rank:
                return high
        return 0

    def _buckets(self) -> Iterator[tuple[int, int]]:
        """Yield the highest value and the count of each bucket that is not empty, in ascending order."""
        for bucket, count in enumerate(self.fine):
            if count:
                yield ((bucket + 1) << FINE_SHIFT) - 1, count
        for bucket, count in enumerate(self._coarse):
            if count:
                octave, position = divmod(bucket, BUCKETS_PER_OCTAVE)
                width_bits = octave + FINE_BELOW.bit_length() - 1 - COARSE_BITS
                leading_bits = BUCKETS_PER_OCTAVE + position
                yield ((leading_bits + 1) << width_bits) - 1, count
