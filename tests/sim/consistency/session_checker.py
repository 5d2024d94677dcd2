"""Checks of what one session sees: replies never go back in time, and an event arrives before the change it announces.

    order     The zxid of replies never decreases, whichever server sends them. After a znode was read or written, the
              session never sees an older version of it.
    watches   The event of a watched znode arrives before any reply that shows the change. A one-shot watch fires once,
              and only for the requested kind of event. A persistent watch fires exactly once per change.

The checker is on the client's side, and checks replies as they arrive. A `SessionChecker` lives as long as its session.
Its data on persistent watches is reset when the connection breaks, because the events until the next connection are
lost by design.
"""

from dataclasses import dataclass, field

from coord.testing.sim.violation import Violation
from coord_protocol.records import EventType, Stat

MISSING = 0
"""Used instead of the mzxid or pzxid of a znode that does not exist."""


@dataclass(slots=True)
class SessionChecker:
    """Checker for one session. `who` names the client in messages. A *mark* is the mzxid of a znode, or `MISSING`."""

    who: str
    last_zxid: int = 0
    marks: dict[str, int] = field(default_factory=dict)
    """Newest mzxid that this session has seen or written, by path."""

    data_watches: dict[str, int] = field(default_factory=dict)
    """Mark at the time when the watch was set with getData or exists, by path."""

    child_watches: dict[str, int] = field(default_factory=dict)
    """Parent's pzxid at the time when the watch was set with getChildren, by path."""

    persistent: dict[str, WatchCounter] = field(default_factory=dict)
    """Events of each persistent watch on this connection, by path."""

    recursive: dict[str, dict[str, WatchCounter]] = field(default_factory=dict)
    """Events of each recursive watch on this connection, by path of the watch, then by path of the event."""

    def on_reply(self, zxid: int) -> None:
        if zxid <= 0:
            return
        if zxid < self.last_zxid:
            raise Violation("zxid of a session never falls", f"{self.who} got zxid {zxid} after {self.last_zxid}")
        self.last_zxid = zxid

    def on_write(self, path: str, stat: Stat, *, is_recalled: bool = False) -> None:
        """Check the acknowledgement of the client's own write. It triggers watches as any other change does.

        A recalled outcome is older than the persistent watches of the present connection.
        """
        self._record_mzxid(path, stat)
        self._check_notified(path, stat.mzxid)
        for counter in () if is_recalled else self._counters(path):
            counter.check(self.who, path, stat)

    def on_read(self, path: str, stat: Stat | None, watch: bool) -> None:
        """Check an answer to getData or exists. `stat` is None if the znode does not exist."""
        mark = MISSING if stat is None else stat.mzxid
        self._record_mzxid(path, stat)
        self._check_notified(path, mark)
        if watch:
            self.data_watches[path] = mark
        if stat is not None:
            for counter in self._counters(path):
                counter.check(self.who, path, stat)

    def on_counter(self, path: str, count: int) -> None:
        """Check a read with a watch of a CRDT counter. Its value is the mark: its mzxid differs between servers."""
        self._check_notified(path, count)
        self.data_watches[path] = count

    def on_children(self, path: str, stat: Stat, watch: bool) -> None:
        armed = self.child_watches.get(path)
        if armed is not None and armed != stat.pzxid:
            raise Violation(
                "event before the reply that reveals it",
                f"{self.who} sees children of {path} at pzxid {stat.pzxid}; its watch was set at {armed}",
            )
        if watch:
            self.child_watches[path] = stat.pzxid

    def on_event(self, event: EventType, path: str) -> None:
        is_expected = path in self.persistent
        if event == EventType.CHILDREN_CHANGED:
            is_expected |= self.child_watches.pop(path, None) is not None
        else:
            is_expected |= self.data_watches.pop(path, None) is not None
            is_expected |= any(_is_below(path, top) for top in self.recursive)
            if event == EventType.DELETED:
                is_expected |= self.child_watches.pop(path, None) is not None
            if event == EventType.DATA_CHANGED:
                for counter in self._counters(path):
                    counter.events += 1
        if not is_expected:
            raise Violation("events only for watches", f"{self.who} got {event.name} of {path} unasked")

    def on_persistent_watch(self, path: str) -> None:
        self.persistent.setdefault(path, WatchCounter())

    def on_recursive_watch(self, path: str) -> None:
        self.recursive.setdefault(path, {})

    def on_disconnect(self) -> None:
        for path in self.persistent:
            self.persistent[path] = WatchCounter()
        for counters in self.recursive.values():
            counters.clear()

    def _counters(self, path: str) -> list[WatchCounter]:
        """Return the counters of all persistent watches that report every change of `path`."""
        counters = [
            below.setdefault(path, WatchCounter()) for top, below in self.recursive.items() if _is_below(path, top)
        ]
        if path in self.persistent:
            counters.append(self.persistent[path])
        return counters

    def _check_notified(self, path: str, mark: int) -> None:
        armed = self.data_watches.get(path)
        if armed is not None and armed != mark:
            raise Violation(
                "event before the reply that reveals it",
                f"{self.who} sees {path} at mzxid {mark}; its watch was set at {armed} and has not fired",
            )

    def _record_mzxid(self, path: str, stat: Stat | None) -> None:
        if stat is None:
            return
        seen = self.marks.get(path, 0)
        if stat.mzxid < seen:
            raise Violation(
                "a session never sees a znode older",
                f"{self.who} sees {path} at mzxid {stat.mzxid} after {seen}",
            )
        self.marks[path] = stat.mzxid


@dataclass(slots=True)
class WatchCounter:
    """Compares the number of a persistent watch's events with the versions that reads show."""

    events: int = 0
    base: int | None = None
    """Version minus number of events, at the first read after the watch was set."""

    czxid: int = 0
    """czxid of the znode at that read. If the znode was created again, counting starts anew."""

    def check(self, who: str, path: str, stat: Stat) -> None:
        version = stat.version
        base = version - self.events
        if self.czxid != stat.czxid:
            self.base, self.czxid = None, stat.czxid
        if self.base is not None and self.base != base:
            raise Violation(
                "a persistent watch fires once per change",
                f"{who} sees version {version} of {path} after {self.events} events;"
                f" before, the difference was {self.base}",
            )
        self.base = base


def _is_below(path: str, top: str) -> bool:
    """Return whether `path` is `top` or below it.

    >>> _is_below("/w", "/w"), _is_below("/w/1", "/w"), _is_below("/w1", "/w")
    (True, True, False)
    """
    return path == top or path.startswith(top + "/")


@dataclass(slots=True)
class Values:
    """Checks that one mzxid of a path has the same version and value for all readers."""

    known: dict[tuple[str, int], tuple[int, bytes | None]] = field(default_factory=dict)

    def on_read(self, who: str, path: str, stat: Stat, data: bytes | None) -> None:
        found = self.known.setdefault((path, stat.mzxid), (stat.version, data))
        if found != (stat.version, data):
            raise Violation(
                "one value per zxid",
                f"{who} reads {path} at {stat.mzxid} as {(stat.version, data)}; another saw {found}",
            )
