"""Each rule in the docstring of `coord.chain.arrangement`."""

from collections.abc import Sequence

from coord.chain.arrangement import Arrangement
from coord.chain.messages import NONE, UNUSABLE, Chain, Granted, Order, Process, Renew

DURATION = 2.0
ONE, TWO, THREE = Process(1, 1), Process(2, 1), Process(3, 1)
ALL = (1, 2, 3)


class Leadership:
    """The leader of three members, from time 0."""

    def __init__(self, version: int, *order: Process) -> None:
        self.arrangement = Arrangement(DURATION, 0.0)
        self.chain = Chain(version - 1).next_version(order, ALL)

    def hear(
        self,
        process: Process,
        now: float,
        version: int | None = None,
        complete_in: int | None = None,
        received: int = 0,
    ) -> Granted | None:
        """Receive a request for a lease, by default from a process that is complete in the present version."""
        version = self.chain.version
        renew = Renew(7, process.incarnation, version, version if complete_in is None else complete_in, received)
        return self.arrangement.on_renew(process.member, renew, self.chain, now)

    def order(self, now: float, members: Sequence[int] = ALL, leaving: Sequence[int] = ()) -> Order | None:
        return self.arrangement.next_order(self.chain, ALL, members, leaving, now)


def test_silent_process_is_removed_after_the_whole_duration() -> None:
    leader = Leadership(5, ONE, TWO, THREE)
    for process in (ONE, TWO, THREE):
        assert leader.hear(process, 3.0) == Granted(7)
    for process in (ONE, TWO):
        leader.hear(process, 4.9)

    assert leader.order(4.9) is None
    assert leader.order(5.0) == (ONE, TWO)


def test_new_leader_waits_for_leases_of_an_earlier_one() -> None:
    leader = Leadership(5, ONE, TWO, THREE)
    for process in (ONE, TWO):
        leader.hear(process, 1.9)

    assert leader.order(1.9) is None
    assert leader.order(2.0) == (ONE, TWO)


def test_process_that_has_ended_is_removed_at_once_and_added_behind_the_tail() -> None:
    leader = Leadership(5, ONE, TWO, THREE)
    again = Process(2, 9)
    for process in (ONE, again, THREE):
        leader.hear(process, 0.1)
    assert leader.order(0.1) == (ONE, THREE)

    leader.chain = Chain(6, (ONE, THREE), 2)
    leader.hear(ONE, 0.2)
    assert leader.order(0.2) is None, "member 3 is not complete yet"
    leader.hear(THREE, 0.3)
    assert leader.order(0.3) == (ONE, THREE, again)


def test_processes_are_added_one_at_a_time() -> None:
    leader = Leadership(1, ONE)
    for process in (ONE, TWO, THREE):
        leader.hear(process, 0.1)

    assert leader.order(0.1) == (ONE, TWO)


def test_lost_head_is_replaced_by_a_complete_process() -> None:
    leader = Leadership(5, ONE, TWO, THREE)
    leader.hear(TWO, 1.9, complete_in=4)
    leader.hear(THREE, 1.9)

    assert leader.order(2.0) == (THREE, TWO)


def test_head_that_has_lost_its_data_is_replaced() -> None:
    leader = Leadership(5, ONE, TWO)
    leader.hear(ONE, 0.1, complete_in=NONE)
    leader.hear(TWO, 0.1)

    assert leader.order(0.1) == (TWO, ONE)


def test_head_is_lost_before_another_process_has_completed_the_version() -> None:
    """Member 2 was in versions 3 and 4 without completing them, so they committed no write."""
    leader = Leadership(2, ONE, TWO)
    leader.chain = leader.chain.next_version((ONE, TWO, THREE), ALL).next_version((ONE, TWO), ALL)
    leader.hear(TWO, 1.9, complete_in=2)

    assert leader.order(2.0) == (TWO,)


def test_process_that_has_missed_a_version_does_not_become_head() -> None:
    leader = Leadership(2, ONE, TWO, THREE)
    leader.chain = leader.chain.next_version((ONE, THREE), ALL).next_version((ONE, THREE, TWO), ALL)
    leader.hear(TWO, 1.9, complete_in=2)

    assert leader.order(2.0) is None


def test_chain_begins_with_a_disk_that_has_all_data_of_the_version() -> None:
    """All processes have started again."""
    leader = Leadership(5, ONE, TWO)
    leader.hear(Process(3, 9), 0.1, complete_in=3, received=90)
    assert leader.order(0.1) is None, "members 1 and 2 may have newer data"

    leader.hear(Process(2, 9), 0.2, complete_in=5, received=80)
    assert leader.order(2.0) == (Process(2, 9),)


def test_chain_begins_with_the_newest_data_of_a_majority() -> None:
    leader = Leadership(5, ONE)
    leader.hear(Process(3, 9), 1.5, complete_in=4, received=80)
    assert leader.order(2.0) is None
    leader.hear(Process(2, 9), 2.0, complete_in=4, received=90)
    assert leader.order(2.0) == (Process(2, 9),)


def test_member_without_data_does_not_count_for_the_majority() -> None:
    leader = Leadership(5, ONE)
    leader.hear(Process(2, 9), 1.5, complete_in=NONE)
    leader.hear(Process(3, 9), 1.5, complete_in=4)
    assert leader.order(2.0) is None, "member 1 may have newer data"


def test_leaving_member_gets_no_lease_if_another_process_is_complete() -> None:
    leader = Leadership(5, ONE, TWO)
    leader.hear(ONE, 0.1)
    leader.order(0.1, leaving=[1])
    assert leader.hear(ONE, 0.2) == Granted(7), "only this process has the data"

    leader.hear(TWO, 0.2)
    leader.order(0.2, leaving=[1])
    assert leader.hear(ONE, 0.3) is None
    leader.hear(TWO, 2.1)
    assert leader.order(2.2, leaving=[1]) == (TWO,)


def test_leaving_member_is_not_added() -> None:
    leader = Leadership(1, ONE)
    for process in (ONE, TWO):
        leader.hear(process, 0.1)

    assert leader.order(0.1, leaving=[2]) is None


def test_chain_is_kept_by_a_majority_with_all_data() -> None:
    leader = Leadership(5, ONE, TWO, THREE)
    for process in (ONE, TWO):
        leader.hear(process, 0.1)

    assert leader.arrangement.is_kept_by(leader.chain, [1, 2])
    assert not leader.arrangement.is_kept_by(leader.chain, [1, 3])


def test_learner_does_not_replace_a_voter() -> None:
    """Voters 2 and 3 may begin the next version without the others, so one of them must have each committed write."""
    learner = Process(4, 1)

    assert Chain().next_version((ONE, learner), ALL).quorum > 2
    assert Chain().next_version((ONE, learner, TWO), ALL).quorum == 3


def test_process_with_a_lease_stays_when_the_chain_begins_again() -> None:
    leader = Leadership(5, ONE, TWO)
    again = Process(1, 9)
    leader.hear(again, 0.1)

    assert leader.order(0.1) == (again, TWO)


def test_chain_is_emptied_before_the_report_of_an_incomplete_process_counts() -> None:
    """Member 2 may complete version 5 after its report, and commit writes of member 1."""
    leader = Leadership(5, ONE, TWO)
    for now, order in ((2.0, None), (3.9, None), (4.0, ())):
        leader.hear(TWO, now, complete_in=2)
        leader.hear(THREE, now, complete_in=3)
        assert leader.order(now) == order

    leader.chain = leader.chain.next_version((), ALL)
    leader.hear(THREE, 4.1, complete_in=3)
    assert leader.order(4.1) is None
    leader.hear(TWO, 4.1, complete_in=5)
    assert leader.order(4.1) == (TWO,)


def test_data_that_is_only_in_memory_does_not_keep_the_chain() -> None:
    leader = Leadership(5, ONE, TWO)
    leader.hear(ONE, 0.1)
    leader.hear(TWO, 0.1, received=UNUSABLE)

    assert not leader.arrangement.is_kept_by(leader.chain, ALL)
