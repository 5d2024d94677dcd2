"""Events about members, which the members report, and events about holders, which come from the history of changes.

Each member reports only what it has observed itself. Two members report the same event if the texts are equal and the
times are close. The merged event keeps the known cause. Events are kept after the member that reported them has died.
"""

from collections.abc import Iterable, Iterator
from heapq import nsmallest
from typing import Final

from coord.cli.common.formatting import duration
from coord.cli.tui.holdings import name_of
from coord.cli.tui.model import NOT_LOADED, ClusterEvent, Topic, ms_of
from coord_client import Actor, DeletionReason, HoldingKind, PastChange, Tenure
from coord_client.recipes._recognition import identifier_in, is_party_member
from coord_protocol.paths import split
from coord_protocol.status import EventKind, ServerEvent

SAME_WITHIN_MS: Final = 5000  # maximum difference between the clocks and detection times of two members

KEPT: Final = 2000
"""Maximum number of kept events of each topic. So the hand-overs of a busy lock do not displace an expiry."""

_ORDERLY: Final = (DeletionReason.RELEASED, DeletionReason.SESSION_CLOSED)


class MemberEvents:
    """The recent events about members, with the duplicate reports of different members merged."""

    def __init__(self) -> None:
        self._known: dict[str, list[ClusterEvent]] = {}
        """Known events by their text."""

    def add(self, reports: Iterable[ServerEvent]) -> None:
        """Add the events of a member's status. Each status repeats all events that the member still remembers."""
        for report in reports:
            is_trouble = report.what in (EventKind.QUORUM_LOST, EventKind.MEMBER_LOST, EventKind.DATA_LOST)
            event = ClusterEvent(report.at_ms, 0, Topic.MEMBER, report.text, report.why, is_trouble=is_trouble)
            known = self._known.setdefault(event.text, [])
            for position, other in enumerate(known):
                # A term has only one leader, so all reports of its election are the same event, however late they are.
                if report.what is EventKind.ELECTION or abs(other.at_ms - event.at_ms) <= SAME_WITHIN_MS:
                    known[position] = event._replace(at_ms=min(other.at_ms, event.at_ms), why=other.why or event.why)
                    break
            else:
                known.append(event)

    def newest(self) -> list[ClusterEvent]:
        """Return at most `KEPT` events, oldest first. Older events are dropped."""
        events = sorted(event for known in self._known.values() for event in known)[-KEPT:]
        self._known = {}
        for event in events:
            self._known.setdefault(event.text, []).append(event)
        return events


class Events:
    """The recent events from the history. An event that is added twice is kept once."""

    def __init__(self) -> None:
        self._by_topic: dict[Topic, set[ClusterEvent]] = {topic: set() for topic in Topic}
        self._dropped_until_ms = 0

    def add(self, event: ClusterEvent) -> None:
        self._by_topic[event.topic].add(event)

    def newest(self) -> list[ClusterEvent]:
        """Return at most `KEPT` events of each topic, in no particular order. A gap replaces the older events."""
        for events in self._by_topic.values():
            for dropped in nsmallest(len(events) - KEPT, events):
                events.remove(dropped)
                self._dropped_until_ms = max(self._dropped_until_ms, dropped.at_ms)
        gaps = [gap_event(self._dropped_until_ms, NOT_LOADED)] if self._dropped_until_ms else []
        return [*gaps, *(event for events in self._by_topic.values() for event in events)]


def gap_event(at_ms: int, why: str) -> ClusterEvent:
    """Return the event which says that events before `at_ms` are missing."""
    return ClusterEvent(at_ms, -1, Topic.GAP, "GAP", why, is_trouble=True)


def tenure_events(tenure: Tenure) -> Iterator[ClusterEvent]:
    """Yield the events for the beginning and the end of a tenure, as far as they are known."""
    name, path, since, until = name_of(tenure.name, tenure.owner), tenure.path, tenure.since, tenure.until
    if since is not None:
        verb = {HoldingKind.ELECTION: "leads", HoldingKind.GROUP: "joined"}.get(tenure.kind, "acquired")
        yield ClusterEvent(ms_of(since), 2 * tenure.token, Topic.HAND_OVER, f"{name} {verb} {path}", "", path)
    if until is not None and tenure.reason is not None:
        why = why_ended(tenure.reason, tenure.owner, tenure.ended_by)
        if since is not None and tenure.reason is DeletionReason.RELEASED:
            why = f"held for {duration((until - since).total_seconds())}"
        yield _end(ms_of(until), 2 * tenure.token + 1, name, path, tenure.reason, why)


def znode_event(deletion: PastChange) -> ClusterEvent | None:
    """Return the event for the deletion of an ephemeral znode that is no contender.

    Returns None if the znode's own session has deleted it: recipes do that all the time.
    """
    old, owner, reason = deletion.old, deletion.owner, deletion.reason
    if old is None or owner is None or reason is None:
        return None
    parent, basename = split(deletion.path)
    path, identifier = deletion.path, ""
    if is_party_member(basename):
        path, identifier = parent, identifier_in(old.data or b"")
    elif reason is DeletionReason.RELEASED and owner.kind == "session":
        return None
    why = "" if reason is DeletionReason.RELEASED else why_ended(reason, owner, deletion.author)
    return _end(ms_of(deletion.time), 2 * old.stat.czxid + 1, name_of(identifier, owner), path, reason, why)


def _end(at_ms: int, order: int, name: str, path: str, reason: DeletionReason, why: str) -> ClusterEvent:
    if reason in _ORDERLY:
        return ClusterEvent(at_ms, order, Topic.HAND_OVER, f"{name} released {path}", why, path)
    return ClusterEvent(at_ms, order, Topic.LOSS, f"{name} lost {path}", why, path, is_trouble=True)


def why_ended(reason: DeletionReason, owner: Actor, author: Actor | None) -> str:
    """Describe why the znode of `owner` was deleted.

    >>> why_ended(DeletionReason.REVOKED, Actor(7, "lease", "api", ""), Actor(9, "session", "ada", ""))
    'lease revoked by ada'
    """
    by = "" if author is None else f" by {name_of('', author)}"
    match reason:
        case DeletionReason.EXPIRED:
            return f"{owner.kind} expired"
        case DeletionReason.REVOKED:
            return f"{owner.kind} revoked{by}"
        case DeletionReason.DELETED:
            return f"deleted{by}"
        case _:
            return reason.name.lower().replace("_", " ")


def is_loss(tenure: Tenure) -> bool:
    """Return whether a tenure has ended against the will of its holder."""
    return tenure.reason is not None and tenure.reason not in _ORDERLY
