"""Order of the steps in a turn, on which peers, disk and clients depend."""

from collections.abc import Sequence

import pytest

from coord.raft import Config, MemberId, Persist, Stored
from coord.replica.config import ReplicaConfig
from coord.replica.inputs import Input, PeerMessage, Replies
from coord.replica.replica import Replica
from coord.replica.snapshots.disk_work import SnapshotWork
from coord.server.driver import drive

ME = MemberId(1)


class Enough(Exception):
    """The first turn is complete."""


class Surroundings:
    """Hub, disk and clock that record their calls."""

    def __init__(self) -> None:
        self.asked: list[str] = []

    async def gather(self, until: float, take_clients: bool) -> Sequence[Input]:
        if self.asked:
            raise Enough
        return []

    def send(self, messages: Sequence[tuple[MemberId, Sequence[PeerMessage]]]) -> None:
        self.asked.append("send")

    def reply(self, replies: Replies) -> None:
        self.asked.append("reply")

    def submit(self, persist: Persist | None) -> None:
        assert persist is not None, "a single member votes for itself at once"
        self.asked.append("submit")

    def flush(self) -> bool:
        self.asked.append("flush")
        return False

    def work(self, items: Sequence[SnapshotWork]) -> None:
        self.asked.append("work")

    def now(self) -> float:
        return 0.0

    def wall_ms(self) -> int:
        return 0


async def test_replies_are_sent_before_the_disk_is_flushed() -> None:
    """Clients work while the server waits for a fast disk. A slow disk and the peers work while clients are
    answered."""
    config = ReplicaConfig(Config(member=ME, voters=(ME,), incarnation=1))
    replica = Replica(config, Stored.nothing(), 1, 0.0, lambda: 0.5, bytes)
    around = Surroundings()

    with pytest.raises(Enough):
        await drive(replica, around, around, around)

    assert around.asked == ["send", "submit", "reply", "send", "flush", "work"]
