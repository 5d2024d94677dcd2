"""Tests of the checks that at most one client believes that it holds a lock or lease."""

from collections.abc import Callable

import pytest

from coord.testing.sim.violation import Violation
from tests.sim.checks.exclusivity import Belief, Claim, Exclusivity, LeaseBook


def always() -> bool:
    return True


def never() -> bool:
    return False


def belief(who: str, believes: Callable[[], bool], is_given_up: Callable[[], bool] = never) -> Belief:
    return Belief(who, believes, is_given_up)


def test_second_holder_of_a_lock_is_detected() -> None:
    exclusivity = Exclusivity(is_promised=True)
    exclusivity.begin("/l", Claim("a", 1, always))
    exclusivity.begin("/other", Claim("b", 2, always))

    with pytest.raises(Violation, match="b won /l with 3, a still believes"):
        exclusivity.begin("/l", Claim("b", 3, always))


@pytest.mark.parametrize("believes", [never, always])
def test_lock_can_change_hands_after_previous_claim_ends(believes: Callable[[], bool]) -> None:
    exclusivity = Exclusivity(is_promised=True)
    first = Claim("a", 1, believes)
    exclusivity.begin("/l", first)
    if believes():
        exclusivity.end("/l", first)

    exclusivity.begin("/l", Claim("b", 2, always))

    assert exclusivity.won == 2


def test_fencing_tokens_must_increase() -> None:
    exclusivity = Exclusivity(is_promised=True)
    exclusivity.begin("/l", Claim("a", 5, never))

    with pytest.raises(Violation, match="token 5 after 5"):
        exclusivity.begin("/l", Claim("b", 5, always))


def test_excessive_clock_drift_disables_checks() -> None:
    exclusivity, book = Exclusivity(is_promised=False), LeaseBook(is_promised=False)
    exclusivity.begin("/l", Claim("a", 5, always))
    exclusivity.begin("/l", Claim("b", 4, always))
    book.granted(9, belief("a", always))
    book.on_end(9, ttl=1.0, now=5.0)


def test_lease_must_not_end_while_holder_believes_in_it() -> None:
    book = LeaseBook(is_promised=True)
    book.granted(1, belief("a", never))
    book.granted(2, belief("b", always))
    book.on_end(1, ttl=1.0, now=5.0)

    with pytest.raises(Violation, match="lease 2 of b has ended"):
        book.on_end(2, ttl=1.0, now=5.0)


def test_client_must_not_believe_in_lease_that_ended_before_the_reply() -> None:
    """Example: the handshake's answer was delayed for longer than the session's timeout."""
    book = LeaseBook(is_promised=True)
    book.on_end(1, ttl=1.0, now=5.0)
    book.on_end(2, ttl=1.0, now=5.0)
    book.granted(1, belief("a", never))

    with pytest.raises(Violation, match="lease 2 of a has ended"):
        book.granted(2, belief("a", always))


def test_session_must_not_expire_soon_after_a_reply() -> None:
    """ZooKeeper clients treat every reply as a sign that the session is alive. A session closed by its client may end
    at any time.
    """
    book = LeaseBook(is_promised=True, answered_at={1: 4.6, 2: 4.6, 3: 4.4})
    book.granted(1, belief("a", never, is_given_up=always))
    book.on_end(1, ttl=1.0, now=5.0)
    book.on_end(3, ttl=1.0, now=5.0)

    with pytest.raises(Violation, match=r"session 2 of 1.000 s has ended, a server spoke to it 0.400 s before"):
        book.on_end(2, ttl=1.0, now=5.0)
