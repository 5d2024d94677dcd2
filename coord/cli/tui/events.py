"""Merges the events that the members report. Each member reports only what it has observed itself.

Two members report the same event if the texts are equal and the times are close. The merged event keeps the known
cause. Events are kept after the member that reported them has died.
"""

from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Final

from coord.cli.tui.holdings import Holding, QueuedZnode
from coord.cli.tui.model import OWN_NAME, ClusterEvent
from coord_client import HoldingKind
from coord_protocol.status import EventKind, ServerEvent

SAME_WITHIN_MS: Final = 5000  # maximum difference between the clocks and detection times of two members
KEPT: Final = 100
"""Maximum number of lock events that are kept, and also of all other events."""

LOCK: Final = "lock"
"""Kind of the event that a lock has a new holder. Lock events have their own limit, so that a busy lock does not
displace events such as leader elections."""

HAND_OVERS_AT_ONCE: Final = 20  # most lock events per sample; more would be unreadable


class Events:
    """The recent events of a cluster, with the duplicate reports of different members merged."""

    def __init__(self) -> None:
        self._known: dict[tuple[str, str], list[ClusterEvent]] = {}
        """Known events, by (what, text)."""

    def add(self, event: ClusterEvent) -> None:
        """Add an event, or merge it with the same event from another member."""
        known = self._known.setdefault((event.what, event.text), [])
        for position, other in enumerate(known):
            # A term has only one leader, so all reports of its election are the same event, however late they are.
            if event.what == EventKind.ELECTION or abs(other.at_ms - event.at_ms) <= SAME_WITHIN_MS:
                known[position] = event._replace(at_ms=min(other.at_ms, event.at_ms), why=other.why or event.why)
                return
        known.append(event)

    def add_reports(self, events: Iterable[ServerEvent]) -> None:
        """Add the events of a member's status. Each status repeats all events that the member still remembers."""
        for event in events:
            if event.what is EventKind.SESSION_EXPIRED and f' "{OWN_NAME}" ' in event.text:
                continue
            self.add(ClusterEvent(event.at_ms, event.what, event.text, event.why))

    def newest(self) -> list[ClusterEvent]:
        """Return at most `KEPT` lock events and as many others, oldest first. Older ones are dropped."""
        events = sorted(chain.from_iterable(self._known.values()))
        if len(events) > KEPT:
            of_locks = [event for event in events if event.what == LOCK][-KEPT:]
            events = sorted(of_locks + [event for event in events if event.what != LOCK][-KEPT:])
            self._known = {}
            for event in events:
                self._known.setdefault((event.what, event.text), []).append(event)
        return events


def hand_overs(before: Iterable[Holding], now: Sequence[Holding], wall_ms: int) -> list[ClusterEvent]:
    """Return an event for each lock or election whose holder has changed since the previous sample.

    A holder that came and went between the two samples is not seen.
    """
    former = _first_holders(before)
    moved = [
        (path, former[path], holder)
        for path, holder in _first_holders(now).items()
        if path in former and former[path].lease.lease_id != holder.lease.lease_id
    ]
    if not moved:
        return []
    alive = {contender.lease.lease_id for holding in now for contender in holding.contenders}
    return [
        ClusterEvent(
            wall_ms,
            LOCK,
            f"{path} went from {old.name} to {new.name}",
            "it was released" if old.lease.lease_id in alive else f"its {old.lease.kind} ended",
        )
        for path, old, new in moved[:HAND_OVERS_AT_ONCE]
    ]


def _first_holders(holdings: Iterable[Holding]) -> dict[str, QueuedZnode]:
    return {
        holding.path: holding.holders[0]
        for holding in holdings
        if holding.kind in (HoldingKind.LOCK, HoldingKind.ELECTION)
    }
