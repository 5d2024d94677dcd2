"""Find the locks whose waiters keep timing out. Not replicated.

A lock gets a record at its first timeout, so other locks need no memory. The record counts timeouts and acquisitions in
intervals of the cluster's time. That time comes from the log, so a replay does not make old timeouts look recent.
"""

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

INTERVAL_MS: Final = 10_000
INTERVALS: Final = 6  # together one minute

MIN_BAD_DISTANCE: Final = 2  # from the first bad interval to the last; one burst can touch two adjacent intervals
MIN_TIMEOUTS: Final = 2  # in a bad interval; a single timeout is normal
MIN_TIMEOUT_SHARE: Final = 0.1  # of the requests in a bad interval; a busy lock may have a few timeouts

MAX_RECORDS: Final = 32
"""Number of records for each application, and for all other locks together. Only operators can add applications."""

MAX_LOCK_PATH: Final = 1000  # characters; longer paths get no record, so that the status fits into a frame


@dataclass(slots=True)
class _Interval:
    """The counts of one lock during `INTERVAL_MS`."""

    number: int
    """Cluster time divided by `INTERVAL_MS`."""

    timeouts: int = 0
    acquisitions: int = 0

    @property
    def is_bad(self) -> bool:
        requests = self.timeouts + self.acquisitions
        return self.timeouts >= max(MIN_TIMEOUTS, MIN_TIMEOUT_SHARE * requests)


class _Record:
    """One lock's series of timeouts, which ends after a minute without a timeout."""

    def __init__(self, time_ms: int) -> None:
        self.first_timeout_ms = time_ms
        self.last_timeout_ms = time_ms
        self.intervals: deque[_Interval] = deque(maxlen=INTERVALS)
        self.has_recurred = False
        """Whether a waiter that joined after the first timeout has left too. A rolling deployment removes standby
        processes for minutes, but their replacements stay."""

    def is_quiet(self, time_ms: int, intervals: int = INTERVALS) -> bool:
        """Return whether the lock has had no timeout for this many intervals, or the cluster's time has jumped back."""
        return abs(time_ms - self.last_timeout_ms) > intervals * INTERVAL_MS

    def find_interval(self, time_ms: int) -> _Interval:
        """Return the current interval. Create it if it is missing."""
        number = time_ms // INTERVAL_MS
        if not self.intervals or self.intervals[-1].number != number:
            self.intervals.append(_Interval(number))
        return self.intervals[-1]


class LockOverload:
    """The recent counts of the locks that have had a timeout."""

    def __init__(self) -> None:
        self._records: dict[str, _Record] = {}
        self._by_application: dict[str, list[str]] = {}
        """The keys of `_records` by the name of their application, or ""."""

    def count_timeout(self, lock: str, application: str, joined_ms: int, time_ms: int) -> None:
        """Count a waiter that has waited from `joined_ms` until `time_ms`, and has left without the lock."""
        record = self._records.get(lock)
        if record is None and not self._admit(lock, application, time_ms):
            return
        if record is None or record.is_quiet(time_ms):
            record = self._records[lock] = _Record(time_ms)

        record.last_timeout_ms = time_ms
        record.find_interval(time_ms).timeouts += 1
        if joined_ms >= record.first_timeout_ms:
            record.has_recurred = True

    def count_acquisition(self, lock: str, time_ms: int) -> None:
        if lock in self._records:
            self._records[lock].find_interval(time_ms).acquisitions += 1

    def reset(self, lock: str) -> None:
        """Forget the counts of a lock."""
        if lock in self._records:
            self._records[lock].intervals.clear()

    def find_overloaded(self, time_ms: int) -> Iterator[tuple[str, int, int]]:
        """Yield the path of each overloaded lock, with its timeouts and acquisitions in the minute before `time_ms`."""
        current = time_ms // INTERVAL_MS
        for lock, record in self._records.items():
            if not record.has_recurred or record.is_quiet(time_ms):
                continue
            recent = [interval for interval in record.intervals if interval.number > current - INTERVALS]
            bad = [interval for interval in recent if interval.is_bad]
            if bad and bad[-1].number - bad[0].number >= MIN_BAD_DISTANCE:
                timeouts = sum(interval.timeouts for interval in recent)
                acquisitions = sum(interval.acquisitions for interval in recent)
                yield lock, timeouts, acquisitions

    def _admit(self, lock: str, application: str, time_ms: int) -> bool:
        """Reserve room for a new record in the lock's application. Return whether that has succeeded."""
        if len(lock) > MAX_LOCK_PATH:
            return False
        locks = self._by_application.setdefault(application, [])

        if len(locks) == MAX_RECORDS:
            # An active record stays. Otherwise, many overloaded locks would evict each other before any is reported.
            candidate = locks.pop(0)
            if not self._records[candidate].is_quiet(time_ms, intervals=1):
                locks.append(candidate)
                return False
            del self._records[candidate]
        locks.append(lock)
        return True
