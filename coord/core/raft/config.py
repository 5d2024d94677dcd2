"""Settings of one member. Times are in seconds."""

from dataclasses import dataclass

from coord.core.raft.membership import NO_MEMBERS, Configuration, MemberInfo
from coord.core.raft.types import MAX_BATCH_BYTES, MAX_NUMBER, MemberId


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """Settings of a member; equal on all members, except `member`, `incarnation` and `avoids_leadership`."""

    member: MemberId
    """Id of this member."""

    voters: tuple[MemberId, ...]
    """Initial voters, in ascending order; used until the disk contains a configuration. The list is equal on all
    initial members of a cluster, and empty for a member that joins an existing cluster."""

    infos: tuple[MemberInfo, ...] = ()
    """Addresses and other data of the initial members; used as long as `voters` is used."""

    incarnation: int
    """Number of this start of the member; higher than at any earlier start. It distinguishes this process from earlier
    processes, whose messages may arrive late."""

    avoids_leadership: bool = False
    """Whether this member delays its candidacy by two election timeouts, so that another member wins if it can."""

    heartbeat_interval: float = 0.05
    """Interval at which a leader sends a message to every peer, even without new entries."""

    election_timeout: float = 0.5
    """Election timeout T. A follower that does not hear from the leader for T to 2T (drawn at random each time it finds
    a leader) starts an election. A leader that does not hear from a majority for T steps down. A member that heard from
    a leader less than T ago does not help to replace that leader."""

    pre_vote_interval: float = 0.05
    """Seconds until a pre-vote is repeated, multiplied by a random factor from 1 to 2. It can be short, because a
    pre-vote does not disturb the cluster."""

    max_append_bytes: int = 1 << 20
    """Size limit in bytes for the entry batches of one Append. A larger entry batch is sent in an Append of its own. 1
    MiB takes a few milliseconds on a 1 Gbit/s link."""

    max_inflight_appends: int = 4096
    """Highest number of unacknowledged Appends with entries per peer. A leader with a fast disk may send one in each
    turn, so the number must cover the turns of a round trip between continents."""

    max_inflight_bytes: int = 8 << 20
    """Limit for unacknowledged bytes of entries per peer. The Append that exceeds the limit is still sent; later
    Appends wait."""

    max_committed_entries: int = 10_000
    """Highest number of entries returned for applying per turn; at least one entry batch is returned. 10,000 entries at
    4 µs each take as long as one heartbeat interval: a restarted member that applies its whole log must send heartbeats
    in between."""

    def __post_init__(self) -> None:
        assert self.member > 0, "member ids must be positive"
        if self.voters:
            assert self.member in self.voters, "an initial member must be one of the voters"
            problems = list(self.first.problems())
            assert not problems, problems
        assert 0 <= self.incarnation <= MAX_NUMBER
        assert self.heartbeat_interval > 0
        assert 2 * self.heartbeat_interval <= self.election_timeout, "one lost heartbeat must not start an election"
        assert self.pre_vote_interval > 0
        assert 0 < self.max_append_bytes <= MAX_BATCH_BYTES
        assert self.max_inflight_appends > 0
        assert self.max_inflight_bytes > 0
        assert self.max_committed_entries > 0

    @property
    def first(self) -> Configuration:
        """Configuration that is used until the log contains one."""
        return Configuration(self.voters, infos=self.infos) if self.voters else NO_MEMBERS
