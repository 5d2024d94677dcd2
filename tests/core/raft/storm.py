"""Random fault schedules ("storms"): a simulated cluster with faults drawn from a seed, and checks that it recovers.

Every member works in turns like the real driver: arriving events wait in its inbox, and a turn handles all of them. A
`NetworkProfile` decides how long messages, disk writes and turns take, which messages are lost or repeated, which
members crash and lose everything that is not durable, which directions of which links are cut, and which connection
events, true or false, the transport reports.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from heapq import heappop, heappush
from random import Random

from coord.core.raft import UNKNOWN_MEMBERSHIP, Config, Configuration, LogId, MemberId, MemberInfo, Raft
from coord.core.raft.follower import Follower
from coord.core.raft.leader import Leader
from coord.core.raft.membership import decode_configuration
from coord.core.raft.types import Integrity
from tests.core.raft.cluster import Cluster, Disk, Letter
from tests.core.raft.network_profile import CLEAR, NetworkProfile

NEVER = float("inf")
MAX_VOTERS = 5
MAX_MEMBERS = 9
"""Highest number of members ever created in one storm."""

USUAL = Config(member=MemberId(1), voters=(MemberId(1),), incarnation=0)
"""A configuration with the default timing. A storm replaces its members."""


class Storm:
    """One cluster with one seed, in virtual time."""

    def __init__(
        self,
        seed: int,
        size: int | None = None,
        network: NetworkProfile | None = None,
        limits: Config | None = None,
        rates: Mapping[MemberId, float] | None = None,
    ) -> None:
        self.rng = rng = Random(seed)
        size = size or rng.choice((1, 2, 3, 3, 3, 3, 4, 5, 5))
        self.network = network or NetworkProfile.draw(rng)
        self.cluster = Cluster(size, rng.random, limits or _draw_limits(rng, self.network), rates=rates)
        self.members: list[MemberId] = []
        self.stopped: set[MemberId] = set()
        """Removed members that were stopped. They start again, with their old disks, only if they are added again."""
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._number = 0
        self._inboxes: dict[MemberId, list[Callable[[], None]]] = {}
        self._turns: dict[MemberId, float] = {}
        """Time of each member's next turn."""
        self._paused_until: dict[MemberId, float] = {}
        self._disk_busy: dict[MemberId, int] = {}
        """Incarnation for which each member's disk is writing; 0 for none."""
        self.cuts: set[tuple[MemberId, MemberId]] = set()
        """Links, as (sender, receiver), on which every message is lost."""
        self._fetching: dict[MemberId, tuple[MemberId, LogId] | None] = {}
        """Snapshot that each member is fetching or loading, with the leader that offered it."""
        self._copies: dict[MemberId, Disk] = {}
        """A copy of each member's disk, from an earlier crash or from before its first start."""
        self.losses = 0
        """Number of members that came back without some of their data."""
        self.installed = 0
        """Number of installed snapshots."""
        for member in self.cluster.members:
            self._admit(member)
        for member in self.members:
            self._after_turn(member)
        for rate, act in (
            ("crashes", self._crash_somebody),
            ("cuts", self._cut_something),
            ("coups", self._partition_leader),
            ("pauses", self._pause_somebody),
            ("false_alarms", self._alarm_somebody),
            ("transfers", self._transfer),
            ("snapshots", self._take_snapshot),
            ("cuts_of_logs", self._cut_logs),
            ("proposals", self._propose),
            ("reads", self._read),
            ("changes", self._change_members),
            ("retirements", self._retire_somebody),
        ):
            self._repeat(rate, act)

    @property
    def now(self) -> float:
        """Virtual time in seconds."""
        return self.cluster.now

    def run(self, seconds: float, until: Callable[[], bool] | None = None) -> bool:
        """Advance the time. Returns True as soon as `until` is true, else False at the end."""
        end = self.now + seconds
        while self._events and self._events[0][0] <= end:
            self.cluster.now, _, act = heappop(self._events)
            act()
            if until is not None and until():
                return True
        self.cluster.now = end
        return False

    def clear_up(self) -> None:
        """End all faults. Messages in transit still arrive."""
        self.network = CLEAR
        self.cuts.clear()
        for member in self.members:
            self._paused_until[member] = 0.0
            self._restart_if_down(member)
            self._wake(member, self.now)
        for member in sorted(self.stopped & self.desired_members()):
            self.restart(member)

    def desired_members(self) -> set[MemberId]:
        """Return the members of all configurations that running members may still need."""
        return self._desired_by_others(None)

    def _desired_by_others(self, but: MemberId | None) -> set[MemberId]:
        """Return the same, without the configurations that only `but` knows."""
        logs = [raft.log for raft in self.cluster.alive.values() if raft.member != but]
        return {member for log in logs for one in log.memberships for member in one.configuration.members}

    # Turns.

    def post(self, member: MemberId, act: Callable[[], None]) -> None:
        """Put an event into a member's inbox; its next turn handles it."""
        if self.cluster.members[member].raft is not None:
            self._inboxes[member].append(act)
            self._wake(member, self.now + self.rng.random() * self.network.turn)

    def at(self, time: float, act: Callable[[], None]) -> None:
        """Schedule an event."""
        self._number += 1
        heappush(self._events, (time, self._number, act))

    def _wake(self, member: MemberId, time: float) -> None:
        time = max(time, self._paused_until[member], self.now)
        if time < self._turns[member]:
            self._turns[member] = time
            self.at(time, lambda: self._turn(member, time))

    def _turn(self, member: MemberId, time: float) -> None:
        if self._turns[member] != time:
            return  # an earlier turn was scheduled since
        self._turns[member] = NEVER
        if self._paused_until[member] > time:
            self._wake(member, time)
            return
        inbox, self._inboxes[member] = self._inboxes[member], []
        self.cluster.advance(member)
        for act in inbox:
            act()
        self.cluster.end_turn(member)
        self._after_turn(member)

    def _after_turn(self, member: MemberId) -> None:
        raft = self.cluster.members[member].raft
        if raft is None:
            return
        for letter in self.cluster.wire:
            self._send(letter)
        self.cluster.wire.clear()
        self._work_disk(member)
        self._fetch(member, raft)
        self._wake(member, self.cluster.time_of(member, raft.next_deadline()))

    def _send(self, letter: Letter) -> None:
        if (letter.sender, letter.to) in self.cuts or self.rng.random() < self.network.loss:
            return
        copies = 1
        while self.rng.random() < self.network.repeats:
            copies += 1
        for _ in range(copies):
            arrival = self.now + self.rng.random() * self.network.delay
            self.at(arrival, lambda: self.post(letter.to, lambda: self.cluster.deliver(letter)))

    def _work_disk(self, number: MemberId) -> None:
        member = self.cluster.members[number]
        life = member.config.incarnation
        if not member.disk.queue or self._disk_busy[number] == life:
            return
        self._disk_busy[number] = life

        def finish() -> None:
            if member.config.incarnation == life and member.raft is not None:
                self._disk_busy[number] = 0
                self.cluster.write(number)
                self.at(self.now + self.rng.random() * self.network.turn, answer)
                self._work_disk(number)

        def answer() -> None:
            if member.config.incarnation == life:
                self.post(number, lambda: self.cluster.answer(number))

        self.at(self.now + self.rng.random() * self.network.disk, finish)

    # Snapshots.

    def _take_snapshot(self) -> None:
        """Let a random member write a snapshot. It learns later that the snapshot is durable."""
        number = self.rng.choice(self.members + self._leaders())
        member = self.cluster.members[number]
        if member.raft is None or member.applied <= member.raft.snapshot.index:
            return
        life, place = member.config.incarnation, self.cluster.snapshot_log_id(number)

        def finish() -> None:
            if member.config.incarnation == life and member.raft is not None:
                member.disk.save_snapshot(place)
                self.at(self.now + self.rng.random() * self.network.turn, answer)

        def answer() -> None:
            if member.config.incarnation == life:
                self.post(number, lambda: self.cluster.snapshot_saved(number, place))

        self.at(self.now + self.rng.random() * self.network.fetch, finish)

    def _cut_logs(self) -> None:
        """Let one random member remove log entries from memory, and another from its disk."""
        number, fraction = self.rng.choice(self.members + self._leaders()), self.rng.choice((0.5, 1.0, 1.0))
        self.post(number, lambda: self.cluster.compact(number, fraction))
        self.cluster.members[self.rng.choice(self.members)].disk.cut()

    def _fetch(self, number: MemberId, raft: Raft) -> None:
        """Fetch the offered snapshot, one at a time, even if the offer changes or ends meanwhile."""
        if not isinstance(raft.role, Follower) or raft.role.offer is None or self._fetching[number] is not None:
            return
        member = self.cluster.members[number]
        life = member.config.incarnation
        self._fetching[number] = offer = raft.role.offer
        leader, place = offer

        def arrive() -> None:
            if self._fetching[number] is not offer:
                return
            if (leader, number) in self.cuts or self.rng.random() < self.network.loss:
                self._fetching[number] = None  # the offer is still valid, or is repeated
                return
            self.cluster.fetched(number, place)
            self.at(self.now + self.rng.random() * self.network.fetch, load)

        def load() -> None:
            if member.config.incarnation == life and self._fetching[number] is offer:
                self._fetching[number] = None
                for _ in range(1 + (self.rng.random() < self.network.repeats)):
                    self.post(number, install)

        def install() -> None:
            self.installed += self.cluster.install(number, place)

        self.at(self.now + self.rng.random() * self.network.fetch, arrive)

    # Faults.

    def crash(self, number: MemberId) -> None:
        """Crash a member. Each of the others is told about the lost connection with a probability of 70 %."""
        self.cluster.crash(number, torn=self.rng.randrange(3))
        self._fetching[number] = None
        if self.rng.random() < self.network.damage:
            self.cluster.members[number].disk.damage_snapshot()
        if self.network.losses:
            self._lose_data(number)
        self._inboxes[number].clear()
        self._turns[number] = NEVER
        for other in self.members:
            if other != number and self.rng.random() < 0.7:
                self._report(other, number, self.cluster.lose_connection)

    def _lose_data(self, number: MemberId) -> None:
        """Copy the disk, or replace it by an older copy if the cluster survives that: in each set of voters that may
        still decide, some majority has kept its data."""
        disk = self.cluster.members[number].disk
        older = self._copies.get(number, Disk())
        if self.rng.random() >= self.network.losses:
            self._copies[number] = self.rng.choice((older, disk.copy()))
            return
        lost = {member for member, one in self.cluster.members.items() if one.disk.stored.integrity} | {number}
        if all(2 * len(lost & set(voters)) <= len(voters) for voters in self._deciding() if number in voters):
            disk.lose(self.rng.choice((older, Disk())), Integrity.LOST)
            self.losses += 1

    def _deciding(self) -> Iterator[tuple[MemberId, ...]]:
        """Yield all sets of voters that any member may use."""
        for member in self.cluster.members.values():
            for disk in filter(None, (member.disk.stored, member.disk.lost)):
                yield from self.cluster.witness.membership_at(disk.snapshot.index).configuration.majorities
                for batch in disk.batches:
                    if batch.is_configuration:
                        yield from decode_configuration(batch.data).majorities
            yield from member.config.first.majorities
            if member.raft is not None:
                for membership in member.raft.log.memberships:
                    yield from membership.configuration.majorities

    def kill(self, number: MemberId) -> None:
        """Crash a member. All others are told about the lost connection, before or after its last messages arrive."""
        self.cluster.crash(number)
        self._fetching[number] = None
        self._inboxes[number].clear()
        self._turns[number] = NEVER
        for other in self.cluster.alive:
            self._report(other, number, self.cluster.lose_connection)

    def hand_over(self, number: MemberId) -> None:
        """Let a leader transfer its leadership."""
        raft = self.cluster.alive[number]
        self.post(number, lambda: raft.transfer_leadership(self.cluster.clock(number)))

    def restart(self, number: MemberId) -> None:
        """Start a member that is down. Each of the others is told about the new connection with a probability of 70
        %."""
        self.stopped.discard(number)
        self.cluster.start(number)
        self._greet(number)

    def _greet(self, number: MemberId) -> None:
        self._after_turn(number)
        for other in self.members:
            if other != number and self.rng.random() < 0.7:
                self._report(other, number, self.cluster.get_connection)
                self._report(number, other, self.cluster.get_connection)

    def _report(self, to: MemberId, peer: MemberId, what: Callable[[MemberId, MemberId], None]) -> None:
        delay = self.rng.random() * self.network.delay
        self.at(self.now + delay, lambda: self.post(to, lambda: what(to, peer)))

    def _repeat(self, kind: str, act: Callable[[], None]) -> None:
        """Repeat an event at random times, at the current rate of the profile."""

        def once() -> None:
            if getattr(self.network, kind):
                act()
                self._repeat(kind, act)

        rate: float = getattr(self.network, kind)
        if rate:
            self.at(self.now + self.rng.expovariate(rate), once)

    def _crash_somebody(self) -> None:
        number = self.rng.choice(self.members)
        if self.cluster.members[number].raft is not None:
            self.crash(number)
            self.at(self.now + self.rng.random(), lambda: self._restart_if_down(number))

    def _restart_if_down(self, number: MemberId) -> None:
        if self.cluster.members[number].raft is None and number not in self.stopped:
            self.restart(number)

    # Members.

    def _change_members(self) -> None:
        """Ask every leader to change the configuration, sometimes when it must refuse."""
        for number in self._leaders():
            configuration = self._draw_configuration(number, self.cluster.alive[number].configuration)
            if configuration is not None and self.cluster.change(number, configuration):
                self._wake(number, self.now)

    def _draw_configuration(self, leader: MemberId, present: Configuration) -> Configuration | None:
        """Draw a change of the present configuration that leaves at least one voter; None if there is none."""
        voters, learners = set(present.voters), set(present.learners)
        rng = self.rng
        match rng.choice(("add", "add", "promote", "promote", "remove", "demote", "replace", "dismiss", "forget")):
            case "add":
                learners |= set(self._new_members(1, present))
            case "promote":
                voters |= learners
                learners = set()
            case "remove" if len(voters) > 1:
                voters.remove(rng.choice(sorted(voters)))
            case "demote" if len(voters) > 1:
                demoted = rng.choice(sorted(voters))
                learners.add(demoted)
                voters.remove(demoted)
            case "replace":
                voters -= set(rng.sample(sorted(voters), min(2, len(voters))))
                voters |= set(self._new_members(2, present))
            case "dismiss" if len(voters) > 1:
                voters.discard(leader)
            case "forget":
                learners = set()
        # As the driver does (`coord.core.replica.leadership.membership_changes`): a member becomes a voter only when
        # its log contains its own membership. Before that it does not vote, and if the leader failed, an election might
        # be impossible.
        unready = {member for member in voters - set(present.voters) if not self._is_ready(leader, member)}
        voters -= unready
        learners |= unready
        if not voters or len(voters) > MAX_VOTERS:
            return None
        infos = tuple(MemberInfo(member, f"host{member}:9000") for member in sorted(voters | learners))
        return Configuration(tuple(sorted(voters)), learners=tuple(sorted(learners - voters)), infos=infos)

    def _is_ready(self, leader: MemberId, member: MemberId) -> bool:
        raft = self.cluster.alive[leader]
        assert isinstance(raft.role, Leader)
        progress = raft.role.progress.get(member)
        return progress is not None and progress.match_index >= raft.log.memberships[-1].index

    def _new_members(self, count: int, present: Configuration) -> list[MemberId]:
        """Return removed members, with their old disks, or new ones."""
        outside = [member for member in self.members if member not in present.members]
        chosen: list[MemberId] = []
        for _ in range(count):
            if outside and (self.rng.random() < 0.5 or len(self.members) >= MAX_MEMBERS):
                member = outside.pop(self.rng.randrange(len(outside)))
                chosen.append(member)
                if member in self.stopped:
                    self.restart(member)
            elif len(self.members) < MAX_MEMBERS:
                member = self.cluster.join()
                chosen.append(member)
                self._admit(member)
                self._greet(member)
        return chosen

    def _admit(self, member: MemberId) -> None:
        self.members.append(member)
        self._inboxes[member] = []
        self._turns[member] = NEVER
        self._paused_until[member] = 0.0
        self._disk_busy[member] = 0
        self._fetching[member] = None

    def _retire_somebody(self) -> None:
        """Stop a random member that was removed, if no other member has a configuration with it."""
        decided = self.cluster.witness.newest_membership
        if decided == UNKNOWN_MEMBERSHIP:
            return
        outside = [
            member
            for member in self.cluster.alive
            if member not in decided.configuration.members and member not in self._desired_by_others(member)
        ]
        if outside:
            number = self.rng.choice(outside)
            self.crash(number)
            self.stopped.add(number)

    def _cut_something(self) -> None:
        """Cut one link in one direction, or all links from, to, or from and to one member."""
        one = self.rng.choice(self.members)
        others = [other for other in self.members if other != one]
        mouth = {(one, other) for other in others}
        ears = {(other, one) for other in others}
        cut = self.rng.choice((set(sorted(mouth)[:1]), mouth, ears, mouth | ears))
        self._cut(cut, self.rng.random() * 2, is_noticed=self.rng.random() < 0.5)

    def _partition_leader(self) -> None:
        """Isolate each leader. The others are told at once and elect a new one, while the old one does not know yet."""
        for one in self._leaders():
            links = {link for other in self.members if other != one for link in ((one, other), (other, one))}
            self._cut(links, self.rng.random(), is_noticed=True)

    def _cut(self, links: set[tuple[MemberId, MemberId]], seconds: float, *, is_noticed: bool) -> None:
        self.cuts |= links

        def mend() -> None:
            self.cuts.difference_update(links)
            for one, other in sorted(links) if is_noticed else ():
                self._report(one, other, self.cluster.get_connection)

        for one, other in sorted(links) if is_noticed else ():
            self._report(one, other, self.cluster.lose_connection)
        self.at(self.now + seconds, mend)

    def _leaders(self) -> list[MemberId]:
        """Return all members that consider themselves the leader."""
        return [raft.member for raft in self.cluster.alive.values() if raft.is_leader]

    def _pause_somebody(self) -> None:
        self._paused_until[self.rng.choice(self.members)] = self.now + self.rng.random() * 2

    def _alarm_somebody(self) -> None:
        if len(self.members) > 1:
            one, other = self.rng.sample(self.members, 2)
            self._report(one, other, self.cluster.lose_connection)

    def _transfer(self) -> None:
        for raft in self.cluster.alive.values():
            if raft.is_leader:
                raft.transfer_leadership(self.cluster.clock(raft.member))
                self._wake(raft.member, self.now)

    def _propose(self) -> None:
        count, size = self.rng.randrange(1, 4), self.rng.choice((8, 8, 40))
        for raft in self.cluster.alive.values():
            if raft.can_propose:
                self.cluster.propose(raft.member, count, size)
                self._wake(raft.member, self.now)

    def _read(self) -> None:
        followed = [raft.member for raft in self.cluster.alive.values() if raft.leader is not None]
        number = self.rng.choice(self.rng.choice((self.members, followed or self.members)))
        self.cluster.read(number)
        self._wake(number, self.now)


def _draw_limits(rng: Random, network: NetworkProfile) -> Config:
    """Draw the settings: windows and slices that are so small that they are always full, or the defaults; a short or a
    long heartbeat interval."""
    me = MemberId(1)
    usual = Config(member=me, voters=(me,), incarnation=0, heartbeat_interval=rng.choice((0.05, 0.05, 0.2)))
    if rng.random() < 0.5 or network.proposals > 100:
        return usual
    return replace(
        usual,
        max_append_bytes=rng.choice((1, 30, 100)),
        max_inflight_appends=rng.choice((1, 2, 5)),
        max_inflight_bytes=rng.choice((1, 50, 200)),
        max_committed_entries=rng.choice((1, 2, 5)),
    )


def run_storm(seed: int, seconds: float = 5.0, storm: Storm | None = None) -> Storm:
    """Run the faults, then check that the cluster recovers: one leader, progress, and no further elections."""
    storm = storm or Storm(seed)
    storm.run(seconds)
    late = storm.network.delay  # Appends of a failed leader may arrive until then, and prevent elections
    storm.clear_up()
    cluster = storm.cluster
    timeout = cluster.members[storm.members[0]].config.election_timeout

    def has_one_leader() -> bool:
        leader = cluster.leader
        return leader is not None and all(
            raft.leader == leader.member and raft.term == leader.term for raft in members_alive(leader)
        )

    def members_alive(leader: Raft) -> list[Raft]:
        return [cluster.alive[member] for member in leader.configuration.members]

    assert storm.run(late + 4 * timeout, has_one_leader), f"seed {seed}: no leader after the faults ended"
    before = cluster.committed
    progress = storm.run(6 * timeout, lambda: cluster.committed > before)
    assert progress, f"seed {seed}: no entry is committed after the faults ended"
    storm.run(late + 2 * timeout)

    # All delayed messages have arrived: from here on no member has a reason to start an election. (A removed member may
    # have reached a later term, in which no member follows it.)
    assert cluster.leader is not None, f"seed {seed}: no leader without faults"
    term, sent = cluster.leader.term, cluster.sent
    answered = len(cluster.answers)
    storm.run(4 * timeout)
    raise_if_troubled(storm, seed, term, sent, answered)
    return storm


def raise_if_troubled(storm: Storm, seed: int, term: int, sent: int, answered: int) -> None:
    """Check a cluster without faults: the term is stable, all members have all entries, reads are answered, and the
    number of messages is low."""
    cluster = storm.cluster
    end = cluster.committed
    leader = cluster.leader
    assert leader is not None
    assert not leader.configuration.is_joint, f"seed {seed}: the joint configuration was not completed"
    for raft in [cluster.alive[member] for member in leader.configuration.members]:
        assert raft.configuration == leader.configuration, (
            f"seed {seed}: member {raft.member} has another configuration"
        )
        assert raft.term == term, f"seed {seed}: member {raft.member} went to term {raft.term}, without faults"
        lag = [run for run in cluster.witness.committed_log if run.last > raft.commit_index]
        assert len(lag) < 10, f"seed {seed}: member {raft.member} is {len(lag)} entry batches behind {end}"
    assert len(cluster.answers) > answered + 3, f"seed {seed}: reads are not answered"
    per_peer = (cluster.sent - sent) / max(1, len(storm.members) - 1)
    assert per_peer < 2.0 * 10 * (CLEAR.proposals + CLEAR.reads + 20), f"seed {seed}: {per_peer} messages per peer"
