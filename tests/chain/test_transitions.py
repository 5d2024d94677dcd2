"""Every transition in the table of `coord.chain`, with messages that the tests deliver or drop."""

from collections.abc import Callable

from coord.chain.member import REPEAT_AFTER, ChainMember, Phase
from coord.chain.messages import NONE, Chain, Down, Granted, Process, Renew, Report, Told, Write

DURATION = 2.0
ONE, TWO, THREE = Process(1, 1), Process(2, 1), Process(3, 1)
LEADER = 9


class Text:
    """Data of a chain: the blocks of all applied updates."""

    def __init__(self) -> None:
        self.applied = b"state:"

    def copy(self) -> bytes:
        return self.applied

    def replace(self, state: bytes) -> None:
        self.applied = state


class Line:
    """Some processes, and the messages between them."""

    def __init__(self, *processes: Process) -> None:
        self.now = 10.0
        self.data = {process.member: Text() for process in processes}
        self.members = {
            process.member: ChainMember(process, DURATION, self.data[process.member], NONE, 0, ())
            for process in processes
        }
        self.dropped: Callable[[int, int, object], bool] = lambda sender, receiver, message: False

    def configure(self, version: int, *order: Process, quorum: int = 1) -> None:
        for member in self.members.values():
            member.configure(Chain(version, order, quorum))

    def write(self, head: int, text: bytes) -> None:
        self.members[head].number(Write(text, ["/c"], ["/c/a"]), 1, 0, 0)

    def run(self, seconds: float = 2 * REPEAT_AFTER) -> None:
        """Deliver all messages, and store everything at once."""
        until = self.now + seconds
        while self.now < until:
            self.now += 0.01
            for number, member in self.members.items():
                member.take_unsaved()
                member.saved(member.received)
                for update in member.take_committed():
                    self.data[number].applied += update.write.block
                for then in member.take_answered():
                    then()
                for to, message in member.finish_turn(LEADER, self.now):
                    if self.dropped(number, to, message):
                        continue
                    if isinstance(message, Renew):
                        member.on_message(LEADER, Granted(message.number), self.now)
                    elif to in self.members:
                        self.members[to].on_message(number, message, self.now)

    def phases(self) -> list[Phase]:
        return [member.phase for member in self.members.values()]

    def texts(self) -> set[bytes]:
        return {data.applied for data in self.data.values()}


def serving(*processes: Process) -> Line:
    line = Line(*processes)
    line.configure(1, *processes)
    line.run()
    assert set(line.phases()) == {Phase.SERVING}
    return line


def test_members_follow_the_head_one_after_another() -> None:
    line = Line(ONE, TWO, THREE)
    line.configure(1, ONE, TWO, THREE)
    assert line.phases() == [Phase.SERVING, Phase.SYNCING, Phase.SYNCING]
    line.dropped = lambda sender, receiver, message: {sender, receiver} == {2, 3}
    line.run()
    assert line.phases() == [Phase.SERVING, Phase.SERVING, Phase.SYNCING]
    line.dropped = lambda *_: False
    line.run()
    assert line.phases() == [Phase.SERVING] * 3


def test_write_is_committed_when_the_tail_has_it() -> None:
    line = serving(ONE, TWO, THREE)
    line.dropped = lambda sender, receiver, message: receiver == 3 and isinstance(message, Down)
    line.write(1, b"a")
    line.run(0.1)
    assert line.texts() == {b"state:"}
    line.dropped = lambda *_: False
    line.run()
    assert line.texts() == {b"state:a"}


def test_update_is_sent_on_when_it_is_on_the_disk() -> None:
    line = serving(ONE, TWO)
    head = line.members[1]

    def sends() -> bool:
        return any(isinstance(message, Down) for _, message in head.finish_turn(LEADER, line.now))

    line.write(1, b"a")
    (update,) = head.take_unsaved()
    assert not sends()
    head.saved(update.last)
    assert sends()


def test_dirty_read_asks_the_tail() -> None:
    line = serving(ONE, TWO, THREE)
    told: list[int] = []
    line.dropped = lambda sender, receiver, message: receiver == 1 and not isinstance(message, Told)
    line.write(1, b"a")
    line.run(0.1)
    assert line.data[1].applied == b"state:", "the news of the commit is lost"
    line.members[1].ask_tail(lambda: told.append(len(line.data[1].applied)))
    line.run(0.1)
    assert told == [len(b"state:a")]


def test_late_answer_of_the_tail_counts() -> None:
    """Otherwise a read would wait for ever on a link whose round trip is longer than REPEAT_AFTER."""
    line = serving(ONE, TWO)
    told: list[bool] = []
    late: list[Told] = []

    def hold_back(sender: int, receiver: int, message: object) -> bool:
        if isinstance(message, Told):
            late.append(message)
        return isinstance(message, Told)

    line.dropped = hold_back
    line.members[1].ask_tail(lambda: told.append(True))
    line.run(2 * REPEAT_AFTER)
    assert len(late) > 1, "the question is repeated"
    line.members[1].on_message(2, late[0], line.now)
    line.run(0.02)
    assert told == [True]


def test_tail_is_lost() -> None:
    """Its predecessor becomes the tail, and commits all that it has."""
    line = serving(ONE, TWO, THREE)
    line.dropped = lambda sender, receiver, message: 3 in (sender, receiver)
    line.write(1, b"a")
    line.run(0.1)
    line.configure(2, ONE, TWO)
    line.run()
    assert line.phases() == [Phase.SERVING, Phase.SERVING, Phase.OUT]
    assert line.data[1].applied == line.data[2].applied == b"state:a"


def test_head_is_lost() -> None:
    """Writes that it has not sent are lost. The others are committed."""
    line = serving(ONE, TWO, THREE)
    line.dropped = lambda sender, receiver, message: receiver == 3
    line.write(1, b"a")
    line.run(0.1)
    line.dropped = lambda sender, receiver, message: 1 in (sender, receiver)
    line.write(1, b"b")
    line.configure(2, TWO, THREE)
    line.run()
    assert line.data[2].applied == line.data[3].applied == b"state:a"


def test_member_returns_behind_the_tail() -> None:
    line = serving(ONE, TWO, THREE)
    line.configure(2, ONE, THREE)
    line.write(1, b"a")
    line.run()
    line.configure(3, ONE, THREE, TWO)
    line.write(1, b"b")
    line.run()
    assert line.texts() == {b"state:ab"}


def test_answer_of_an_older_version_is_ignored() -> None:
    line = serving(ONE, TWO)
    line.configure(2, ONE, TWO)
    line.members[2].on_message(1, Down(1, [], True), line.now)
    assert line.phases() == [Phase.SERVING, Phase.SYNCING]
    line.members[2].on_message(1, Down(2, [], True), line.now)
    assert line.phases() == [Phase.SERVING] * 2


def test_member_returns_with_an_update_that_was_not_committed() -> None:
    """The chain has used the number of that update for another one since."""
    line = serving(ONE, TWO)
    line.dropped = lambda sender, receiver, message: True
    line.write(1, b"lost")
    line.run(0.1)
    line.configure(2, TWO)
    line.write(2, b"a")
    line.run(0.1)
    line.dropped = lambda *_: False
    line.configure(3, TWO, ONE)
    line.run()
    assert line.texts() == {b"state:a"}


def test_member_that_lost_its_data_gets_a_copy() -> None:
    line = serving(ONE, TWO, THREE)
    line.write(1, b"a")
    line.run()
    line.data[2].applied = b""
    line.members[2].lose_data()
    assert line.phases() == [Phase.SERVING, Phase.SYNCING, Phase.SERVING]
    line.run()
    assert line.texts() == {b"state:a"}
    line.members[1].lose_data()
    assert line.phases()[0] is Phase.OUT, "no member before it has the data"


def test_member_without_a_lease_does_not_answer() -> None:
    line = serving(ONE, TWO)
    line.dropped = lambda sender, receiver, message: isinstance(message, Renew)
    line.run(DURATION / 2)
    assert not any(member.may_serve(line.now) for member in line.members.values())
    line.dropped = lambda *_: False
    line.run(DURATION / 2)
    assert all(member.may_serve(line.now) for member in line.members.values())


def test_short_chain_commits_nothing() -> None:
    line = Line(ONE, TWO)
    line.configure(1, ONE, quorum=2)
    line.write(1, b"a")
    line.run()
    assert line.data[1].applied == b"state:"
    line.configure(2, ONE, TWO, quorum=2)
    line.run()
    assert line.texts() == {b"state:a"}


def test_member_behind_its_former_successor_drops_what_that_one_lacks() -> None:
    """The leader chooses the new head from reports that may be old. Member 2 must not commit its own last update."""
    line = serving(ONE, TWO, THREE)
    line.dropped = lambda sender, receiver, message: receiver == 3
    line.write(1, b"lost")
    line.run(0.1)

    line.dropped = lambda sender, receiver, message: 1 in (sender, receiver)
    line.configure(2, THREE, TWO)
    line.write(3, b"a")
    line.run()

    assert line.data[2].applied == line.data[3].applied == b"state:a"


def test_tail_commits_only_when_its_disk_has_the_version() -> None:
    """After a crash, its disk could look older than one that lacks the write."""
    line = serving(ONE, TWO, THREE)
    line.dropped = lambda sender, receiver, message: receiver == 3
    line.write(1, b"a")
    line.run(0.1)
    line.configure(2, ONE, TWO)
    tail = line.members[2]

    tail.on_message(1, Down(2, [], True), line.now)

    assert not tail.take_committed()
    tail.saved(tail.received)
    assert tail.take_committed()


def test_head_answers_its_successor_only_when_its_disk_has_the_version() -> None:
    line = serving(ONE, TWO)
    line.configure(2, ONE, TWO)
    head = line.members[1]

    head.on_message(2, Report(2, 0, 0, True), line.now)

    assert head.finish_turn(None, line.now) == []
    head.saved(head.received)
    assert head.finish_turn(None, line.now) == [(2, Down(2, [], True))]


def test_late_copy_does_not_remove_newer_updates() -> None:
    """The tail has committed both updates. Without the second one, member 2 would answer reads with old data."""
    line = serving(ONE, TWO, THREE)
    line.dropped = lambda sender, receiver, message: sender == 3
    line.write(1, b"a")
    line.write(1, b"b")
    line.run(0.1)

    line.members[2].on_message(1, Down(1, [], True, b"state:a", 1), line.now)

    assert line.members[2].received == line.members[3].applied == 2


def test_copy_is_not_older_than_the_data_that_it_replaces() -> None:
    """Watches would report the deletion of znodes that no client has deleted."""
    line = serving(ONE, TWO)
    line.dropped = lambda sender, receiver, message: sender == 2
    line.write(1, b"a")
    line.run(0.1)
    copies: list[bytes] = []

    def record(sender: int, receiver: int, message: object) -> bool:
        if isinstance(message, Down) and message.state:
            copies.append(message.state)
        return False

    line.dropped = record
    line.configure(3, ONE, TWO)
    line.run()

    assert copies == [b"state:a"]
