"""The records that the workers of `tests.bench.deployments` write, and the checks of these records."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Final, Literal, NamedTuple

import msgspec

JOB: Final = "job"
LEADER: Final = "leader"
PARTITION: Final = "partition"

Event = Literal["begin", "handle", "error", "end"]


class Record(NamedTuple):
    """An event in one of a worker's functions."""

    time: float
    """Seconds on the monotonic clock, which all processes of a machine share."""
    pid: int
    event: Event
    subject: str
    """Grant under which the function runs, such as "leader", "partition 3" or "job 17"."""
    detail: str = ""
    """Offset of a partition's record for "handle", and the exception for "error"."""

    @property
    def kind(self) -> str:
        """JOB, LEADER or PARTITION."""
        return self.subject.partition(" ")[0]

    def line(self) -> bytes:
        return msgspec.json.encode(self) + b"\n"


def read(file: Path) -> list[Record]:
    """Return the complete records in a file, to which a worker may still be writing."""
    return [msgspec.json.decode(line, type=Record) for line in file.read_bytes().split(b"\n")[:-1]]


def violations(records: Sequence[Record], jobs: int) -> Iterator[str]:
    """Yield a message for each violation. The queue has had the jobs 0 to `jobs` - 1, and all workers have ended."""
    for record in records:
        if record.event == "error":
            yield f"{record.subject}: process {record.pid} saw {record.detail}"
    calls = _by_subject(records, "begin", "end")
    for subject, events in calls.items():
        for earlier, later in pairwise(events):
            if earlier.event == later.event == "begin":
                yield f"{subject}: process {later.pid} began before process {earlier.pid} ended"
    for subject in (f"{JOB} {number}" for number in range(jobs)):
        happened = [record.event for record in calls[subject]]
        if happened.count("begin") > 1:
            yield f"{subject}: began {happened.count('begin')} times"
        if "end" not in happened:
            yield f"{subject}: was lost"
    for subject, handled in _by_subject(records, "handle").items():
        for previous, offset in pairwise([-1, *(int(record.detail) for record in handled)]):
            if offset != previous + 1:
                problem = "repeated" if offset <= previous else "skipped"
                yield f"{subject}: records were {problem}: expected offset {previous + 1}, got {offset}"


def gaps(records: Sequence[Record], kind: str, since: float, until: float) -> list[float]:
    """Return the seconds from each end of a function of this kind to the next start for the same subject.

    Only the functions that have ended between `since` and `until` count.
    """
    return [
        later.time - earlier.time
        for events in _by_subject((record for record in records if record.kind == kind), "begin", "end").values()
        for earlier, later in pairwise(events)
        if earlier.event == "end" and since <= earlier.time <= until
    ]


def _by_subject(records: Iterable[Record], *events: Event) -> defaultdict[str, list[Record]]:
    """Return the records of these events for each subject, in the order of their times."""
    result = defaultdict(list)
    for record in sorted(records):
        if record.event in events:
            result[record.subject].append(record)
    return result
