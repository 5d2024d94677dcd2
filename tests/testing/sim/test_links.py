"""Tests of both kinds of simulated network between the members."""

from collections.abc import Callable
from random import Random

import pytest

from coord.core.raft.membership import NO_MEMBERS, Configuration, MemberInfo, Membership
from coord.core.raft.types import Index, MemberId
from coord.core.replica.inputs import DataLost, Removed
from coord.server.peers.handshake import HandshakeState, KnownData
from coord.server.peers.links import CLOSE_DELAY_SECONDS
from coord.testing.sim.network.links import NetworkProfile, SimulatedLinks
from coord.testing.sim.timing.clock import Timeline
from coord.testing.sim.trace import Trace

ONE, TWO, THREE = MemberId(1), MemberId(2), MemberId(3)


INITIAL_MEMBERS = Membership(
    Index(0),
    Configuration((ONE, TWO, THREE), infos=tuple(MemberInfo(member, "", 100 + member) for member in (ONE, TWO, THREE))),
)


class Recorder:
    """Member that only records its frames and events."""

    def __init__(self, member: MemberId, membership: Membership = INITIAL_MEMBERS, directory: int = 0) -> None:
        self.handshake_state = HandshakeState(
            member, 1, directory or 100 + member, 0, membership, lambda member: KnownData(0, 0), ""
        )
        self.frames: list[bytes] = []
        self.hints: list[tuple[str, int]] = []
        self.greeted: list[int] = []
        self.was_told_of_loss = False

    def on_report(self, report: DataLost | Removed) -> None:
        self.was_told_of_loss |= isinstance(report, DataLost)

    def on_frame(self, sender: MemberId, frame: bytes) -> None:
        self.frames.append(frame)

    def on_sending(self, sender: MemberId, seconds: float) -> None:
        self.hints.append(("sending", sender))

    def on_linked(self, member: MemberId) -> None:
        self.greeted.append(member)

    def on_peer_up(self, member: MemberId) -> None:
        self.hints.append(("up", member))

    def on_peer_lost(self, member: MemberId) -> None:
        self.hints.append(("lost", member))


class Network:
    def __init__(self, profile: NetworkProfile, seed: int = 0) -> None:
        self.timeline = Timeline()
        self.links = SimulatedLinks(self.timeline, Random(seed), Trace(), profile)
        self.members = {member: Recorder(member) for member in (ONE, TWO, THREE)}
        for member, recorder in self.members.items():
            self.links.plug(member, recorder)
        self.wait()

    def wait(self, seconds: float = 1.0) -> None:
        self.timeline.run(until=self.timeline.now + seconds)

    def send(self, count: int, first: int = 0) -> list[bytes]:
        """Send frames from member 1 to member 2, and return them."""
        frames = [bytes([number]) for number in range(first, first + count)]
        for frame in frames:
            self.links.send(ONE, TWO, frame)
        return frames


def test_stream_delivers_all_frames_in_order() -> None:
    network = Network(NetworkProfile(delay=0.01, slowest=0.01, spike=0.3))

    sent = network.send(100)
    network.wait()

    assert network.members[TWO].frames == sent
    assert sorted(network.members[TWO].hints) == [("up", 1), ("up", 3)]


def test_packets_are_lost_duplicated_and_reordered() -> None:
    network = Network(NetworkProfile(delay=0.01, slowest=0.01, loss=0.2, duplicate=0.2, overtake=0.5))

    sent = network.send(200)
    network.wait()

    got = network.members[TWO].frames
    assert 0 < len(set(sent) - set(got)) < 100
    assert len(got) > len(set(got))
    assert got != sorted(got)


def test_holding_cut_delays_frames_and_keeps_order() -> None:
    network = Network(NetworkProfile(delay=0.01, slowest=0.01))
    before = network.send(20)
    network.timeline.run(until=network.timeline.now + 0.015)
    network.links.cut(ONE, TWO, holds=True)
    behind = network.send(20, first=20)
    network.wait()
    assert len(network.members[TWO].frames) < 20

    network.links.heal(ONE, TWO)
    after = network.send(20, first=40)
    network.wait()

    assert network.members[TWO].frames == before + behind + after
    assert ("lost", 1) not in network.members[TWO].hints


def test_breaking_cut_loses_frames_and_tells_both_ends() -> None:
    network = Network(NetworkProfile(delay=0.01, slowest=0.01))
    network.links.cut(ONE, TWO, holds=False)
    network.send(5)
    network.wait()

    network.links.heal(ONE, TWO)
    network.wait()
    after = network.send(5, first=5)
    network.wait()

    assert network.members[TWO].frames == after
    assert network.members[ONE].hints[-2:] == [("lost", 2), ("up", 2)]
    assert network.members[TWO].hints[-2:] == [("lost", 1), ("up", 1)]


def test_cut_blocks_one_direction_only() -> None:
    network = Network(NetworkProfile(delay=0.01, slowest=0.01))
    network.links.cut(TWO, ONE, holds=True)

    sent = network.send(3)
    network.links.send(TWO, ONE, b"unheard")
    network.wait()

    assert network.members[TWO].frames == sent
    assert network.members[ONE].frames == []


def test_overlapping_cuts_end_with_the_last() -> None:
    network = Network(NetworkProfile(delay=0.01, slowest=0.01))
    network.links.cut(ONE, TWO, holds=True)
    network.links.cut(ONE, TWO, holds=True)
    sent = network.send(1)

    network.links.heal(ONE, TWO)
    network.wait()
    assert network.members[TWO].frames == []

    network.links.heal(ONE, TWO)
    network.wait()
    assert network.members[TWO].frames == sent


def test_frames_of_stopped_member_arrive_before_peer_lost() -> None:
    network = Network(NetworkProfile(delay=0.01, slowest=0.01))
    order: list[str] = []
    recorder = network.members[TWO]
    recorder.on_frame = lambda sender, frame: order.append("frame")
    recorder.on_peer_lost = lambda member: order.append("lost")

    network.send(3)
    network.links.unplug(ONE)
    network.wait()

    assert order == ["frame", "frame", "frame", "lost"]


@pytest.mark.parametrize(
    "hurt",
    [
        lambda links: links.cut(ONE, TWO, holds=True),
        lambda links: links.cut(ONE, TWO, holds=False),
        lambda links: links.break_connection(ONE, TWO),
        lambda links: links.unplug(THREE),
    ],
    ids=["hold", "break by cut", "break", "death of another"],
)
def test_frames_arrive_after_healing(hurt: Callable[[SimulatedLinks], None]) -> None:
    network = Network(NetworkProfile(delay=0.01, slowest=0.01))
    hurt(network.links)
    network.wait(0.1)

    network.links.heal_all(NetworkProfile())
    network.wait()
    sent = network.send(3)
    network.wait()

    assert network.members[TWO].frames[-3:] == sent


# Links and membership


def membership(index: int, *members: MemberId, directories: int = 100) -> Membership:
    infos = tuple(MemberInfo(member, "", directories + member) for member in members)
    return Membership(Index(index), Configuration(members, infos=infos))


def links_of(network: Network, member: MemberId) -> set[int]:
    return set(network.members[member].greeted)


def replace(network: Network, recorder: Recorder) -> None:
    network.links.unplug(TWO)
    network.wait()
    network.members[TWO] = recorder
    network.links.plug(TWO, recorder)
    network.wait()


def test_member_that_lost_its_directory_is_told_and_not_linked() -> None:
    network = Network(NetworkProfile())
    replace(network, Recorder(TWO, directory=999))
    assert not links_of(network, TWO)
    assert network.members[TWO].was_told_of_loss

    replace(network, Recorder(TWO))
    assert links_of(network, TWO) == {ONE, THREE}


@pytest.mark.parametrize("profile", [NetworkProfile(), NetworkProfile(overtake=0.5)], ids=["stream", "packets"])
def test_new_member_is_linked_when_members_learn_of_it(profile: NetworkProfile) -> None:
    network = Network(profile)
    four = MemberId(4)
    network.members[four] = Recorder(four, Membership(Index(0), NO_MEMBERS))
    network.links.plug(four, network.members[four])
    network.wait()
    network.links.send(four, ONE, b"unheard")
    network.wait()
    assert not links_of(network, four)
    assert not network.members[ONE].frames

    network.members[ONE].handshake_state = replace_membership(network, ONE, membership(7, ONE, TWO, THREE, four))
    network.links.members_changed(ONE)
    network.wait()
    network.links.send(four, ONE, b"heard")
    network.wait()
    assert links_of(network, four) == {ONE}
    assert network.members[ONE].frames == [b"heard"]


def replace_membership(network: Network, member: MemberId, now: Membership) -> HandshakeState:
    old = network.members[member].handshake_state
    return HandshakeState(member, old.incarnation, old.directory, old.cluster, now, old.known_of, old.address)


def test_links_to_removed_members_end_after_a_delay() -> None:
    network = Network(NetworkProfile())
    network.members[ONE].handshake_state = replace_membership(network, ONE, membership(7, ONE, THREE))
    network.links.members_changed(ONE)
    network.wait(CLOSE_DELAY_SECONDS / 2)
    log_tail = network.send(1)
    network.wait(CLOSE_DELAY_SECONDS)
    assert network.members[TWO].frames == log_tail
    assert ("lost", 1) in network.members[TWO].hints

    network.send(1)
    network.wait()
    assert network.members[TWO].frames == log_tail


def test_packets_of_replaced_directory_never_arrive() -> None:
    network = Network(NetworkProfile(delay=3.0, slowest=3.0, overtake=0.1))
    network.links.send(TWO, ONE, b"of its former life")
    for member in (ONE, THREE):
        network.members[member].handshake_state = replace_membership(
            network, member, membership(9, ONE, TWO, THREE, directories=200)
        )
    # Only the membership that the new TWO knows matters here; ONE and THREE keep theirs.
    replace(network, Recorder(TWO, membership(9, ONE, TWO, THREE), directory=202))
    network.wait(30.0)

    assert links_of(network, TWO) == {ONE, THREE}
    assert network.members[ONE].frames == []
