"""A `World` whose links and disks take time, and whose members have the timing settings of a real server."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from coord.core.raft.types import MemberId
from coord.core.replica.inputs import FromPeer, Input, PeerLost, Persisted
from coord.server.configuration.loading import load_settings
from tests.core.world import World


class DelayedWorld(World):
    """The first leader is elected without delays. After that, each link and each sync takes the given seconds."""

    def __init__(self, round_trip: float, sync: float, flags: Mapping[str, Any], size: int = 3) -> None:
        """`flags`: settings by their dotted keys."""
        self._real = load_settings(None, flags).replica_config(1, 1)
        self._under_way: list[tuple[float, MemberId, Input]] = []
        self.round_trip = self.sync = 0.0
        self.other_syncs: dict[MemberId, float] = {}
        """Seconds of a sync, for the members whose disks differ from `sync`."""
        super().__init__(size)
        self.round_trip, self.sync = round_trip, sync

    def _start(self, member: MemberId, voters: tuple[MemberId, ...], level: int) -> None:
        self._template = replace(self._template, raft=self._real.raft, timing=self._real.timing)
        super()._start(member, voters, level)

    def give(self, member: MemberId, item: Input) -> None:
        sync = self.other_syncs.get(member, self.sync)
        delay = self.round_trip / 2 if isinstance(item, FromPeer) else sync if isinstance(item, Persisted) else 0.0
        if delay:
            self._under_way.append((self.now + delay, member, item))
            if isinstance(item, Persisted):
                self.replicas[member].context.log_writes.add(delay)
        else:
            super().give(member, item)

    def run(self, seconds: float) -> None:
        """Advance the time from event to event, so that all delays are exact."""
        end = self.now + seconds
        while True:
            self.settle()
            if self.now >= end:
                return
            deadlines = [replica.next_deadline() for replica in self.replicas.values()]
            self.now = min(end, *deadlines, *(at for at, _, _ in self._under_way))
            for at, member, item in self._under_way:
                if at <= self.now:
                    super().give(member, item)
            self._under_way = [each for each in self._under_way if each[0] > self.now]

    def crash(self, member: MemberId) -> None:
        """End a member. The other members see their links break."""
        del self.replicas[member]
        self._under_way = [
            (at, to, item)
            for at, to, item in self._under_way
            if not isinstance(item, FromPeer) or item.sender != member
        ]
        for other in self.replicas:
            self.give(other, PeerLost(member))
