"""Expected transcripts of the basic scenarios: every message, disk write and event, line by line.

The expected texts are the files in `transcripts/`. To accept a change, delete the file and run the test, which writes
it and fails. Check the difference before you commit it.
"""

from pathlib import Path

from coord.core.raft import MemberId
from tests.core.raft.script import Play

FOLDER = Path(__file__).parent / "transcripts"


def check(play: Play, name: str) -> None:
    path = FOLDER / f"{name}.txt"
    if not path.exists():
        path.write_text(play.transcript)
        raise AssertionError(f"there was no {path}: it is written now, read it")
    assert play.transcript == path.read_text()


def propose(play: Play, leader: int, count: int = 1) -> None:
    play.note(f"{leader} proposes {count}")
    play.cluster.propose(MemberId(leader), count)
    play.turn(leader)


def test_three_members_elect_first_candidate() -> None:
    """Pre-votes, then votes that are durable before they are sent, then a no-op (Raft paper, section 5.2; Ongaro's
    thesis, section 9.6)."""
    play = Play()
    play.clock(1)
    play.settle()
    check(play, "election")


def test_single_member_elects_itself() -> None:
    """A cluster of one waits only for its disk."""
    play = Play(size=1)
    play.settle()
    propose(play, 1)
    play.settle()
    check(play, "alone")


def test_leader_replicates_and_commits_entries() -> None:
    """Appends are sent while the leader's disk works. The leader's durable index follows at once and is not answered
    (Raft paper, section 5.3)."""
    play = Play()
    play.elect(1)
    propose(play, 1, count=3)
    play.settle()
    play.clock(1)
    play.settle()
    check(play, "replication")


def test_followers_replace_disconnected_leader() -> None:
    """A lost connection counts as silence: the first follower that notices asks for votes, and the other one has
    noticed as well."""
    play = Play()
    play.elect(1)
    play.note("1 dies; 2 and 3 see their connections break")
    play.cluster.crash(MemberId(1))
    for number in (2, 3):
        play.cluster.lose_connection(MemberId(number), MemberId(1))
        play.turn(number)
    play.clock(2)
    play.settle()
    check(play, "lost_leader")


def test_isolated_member_does_not_disturb_leader() -> None:
    """Followers that hear from the leader refuse the pre-vote, so the term and the leader stay (Ongaro's thesis,
    sections 4.2.3 and 9.6)."""
    play = Play()
    play.elect(1)
    play.note("what 1 says to 3 is lost")
    play.cut = {(1, 3)}
    play.beat(1, until=play.cluster.alive[MemberId(3)].next_deadline())
    play.clock(3)
    play.settle()
    play.note("the link works again")
    play.cut = set()
    play.clock(1)
    play.settle()
    check(play, "stickiness")


def test_leader_repairs_conflicting_log() -> None:
    """Entries that only the old leader has are deleted, and those of the new leader are appended, after one step back
    (Raft paper, section 5.3)."""
    play = Play()
    play.elect(1)
    play.note("1 is partitioned and proposes in vain")
    play.cut = {(1, 2), (1, 3), (2, 1), (3, 1)}
    propose(play, 1, count=2)
    propose(play, 1)
    play.settle()
    play.cluster.lose_connection(MemberId(2), MemberId(1))
    play.cluster.lose_connection(MemberId(3), MemberId(1))
    play.turn(3)
    play.turn(2)
    play.clock(2)
    play.settle()
    propose(play, 2, count=4)
    play.settle()
    play.note("1 is back")
    play.cut = set()
    play.clock(2)
    play.settle()
    check(play, "conflict")


def test_leader_transfers_leadership() -> None:
    """The target starts an election at once, without pre-vote, and the others vote for it (Ongaro's thesis, section
    3.10)."""
    play = Play()
    play.elect(1)
    play.note("1 proposes, and hands over in the same turn")
    play.cluster.propose(MemberId(1))
    play.cluster.alive[MemberId(1)].transfer_leadership(play.cluster.now)
    play.turn(1)
    play.settle()
    check(play, "transfer")


def test_reads_of_a_turn_share_a_round() -> None:
    """Two reads on a follower and one on the leader need one request and one round (Ongaro's thesis, section 6.4)."""
    play = Play()
    play.elect(1)
    play.note("3 is asked for two reads, 1 for one")
    for number in (3, 3, 1):
        play.cluster.read(MemberId(number))
    play.turn(3)
    play.settle()
    check(play, "reads")
