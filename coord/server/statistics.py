"""Statistics for the four-letter words, the HTTP commands and the metrics, collected on request.

The main loop maintains no counters for them, except those that it needs itself or that cost only an addition per
request.
"""

import os
import time
from collections.abc import Callable, Iterator
from dataclasses import replace

from coord.admin.directories import measure
from coord.admin.facts import (
    ConnectionStatistics,
    Directories,
    Leading,
    Mode,
    Recent,
    SessionStatistics,
    Statistics,
    ZooKeeperSettings,
)
from coord.frontend.connection import Connection
from coord.frontend.connections import Connections
from coord.frontend.durations import Durations
from coord.frontend.visibility import Viewer
from coord.platform.descriptors import max_file_descriptors, open_file_descriptors
from coord.raft.leader import Leader
from coord.raft.ready import BecameFollower, BecameLeader, ElectionStarted, QuorumLost
from coord.replica.events import Event
from coord.replica.replica import Replica
from coord.server.configuration.settings import BACKLOG, Settings
from coord.server.logs.audit_log import AuditLog
from coord.server.network.hub import PATIENCE, SocketHub
from coord.storage.snapshot_files import SNAPSHOTS_NAME
from coord.storage.snapshot_format import name_of
from coord.tree.leases import End, EndedLease
from coord.tree.tree import CONFIG_PATH
from coord.tree.watches import Watches
from coord_protocol.status import DurationStatistics, RequestCounts, Role, ServerStatus

MAX_SYNCED_LAG = 10_000
"""Committed entries that a synced member may lack. Under load, the slower follower always lacks the newest batch."""

MAX_WRITE_WAIT = 10.0  # seconds after which a server with an unapplied command is not ready

_NOT_READY = {
    Role.JOINING: "this server is not a member yet; add it with `coord member add`",
    Role.REMOVED: "this server was removed from the cluster; stop it",
    Role.RECOVERING: "this member restores lost data from the leader",
}


class Monitor:
    """Implements `coord.admin.facts.FactsSource`."""

    def __init__(
        self, settings: Settings, directory: str, replica: Replica, hub: Callable[[], SocketHub], audit: AuditLog | None
    ) -> None:
        """`directory`: path of the data directory; "" if the files are in memory. `hub` is a function because the hub
        is created after the monitor."""
        self._configuration = _configuration(settings, directory)
        self._replica = replica
        self._hub = hub
        # Values at the last `srst`:
        self._requests_before = RequestCounts(received=0, sent=0, outstanding=0)
        self._writes_before = DurationStatistics()
        self.recent = Recent()
        self.started_ms = _ms(time.time())
        self._audit = audit
        self._elections = Durations()
        self._searching_since: float | None = replica.now
        """Time since when no leader is known; None while there is one."""
        self._expired = {"session": 0, "lease": 0}

    def on_event(self, event: Event) -> None:
        """Measure the time without a leader."""
        now, since = self._replica.now, self._searching_since
        match event:
            case ElectionStarted() | QuorumLost() | BecameFollower(_, None):
                self._searching_since = now if since is None else since
            case BecameLeader() | BecameFollower():
                self._elections.add(0.0 if since is None else now - since)
                self._searching_since = None

    def on_ended(self, ended: EndedLease) -> None:
        """Count a session or lease if it has expired."""
        self._expired[ended.lease.kind] += ended.how is End.EXPIRED

    async def refresh(self, word: str) -> None:
        """Return at once: a server without readers has all data in this process."""

    def look(self) -> Statistics:
        replica, hub = self._replica, self._hub()
        machine = replica.machine
        status = self.recent.get("status", self._status)
        return Statistics(
            status=status,
            configuration=self._configuration,
            mode=_mode(status, replica.requests.read_only.is_on),
            leading=_leading(replica),
            membership=(machine.znodes[CONFIG_PATH].data or b"").decode(),
            directories=self._directories,
            approximate_data_size=machine.tree.data_bytes,
            ephemeral_paths=((lease.id, path) for lease in machine.leases.table.values() for path in lease.znodes),
            count_watches=replica.watches.count,
            watched_paths=watched_paths_of(replica.connections, replica.watches),
            stranger=Viewer(machine.znodes),
            sessions=_sessions(replica),
            running_out=len(machine.tree.near_overflow),
            long_replies=replica.reads.long_replies,
            connection_count=hub.connections,
            connections=connections_of(replica.connections, hub, replica.wall_ms),
            rejected_connections=hub.refused_connections,
            dropped_connections=hub.dropped_connections,
            received=status.requests.received - self._requests_before.received,
            sent=status.requests.sent - self._requests_before.sent,
            writes=_difference(status.latency, self._writes_before),
            open_file_descriptors=open_file_descriptors,
            max_file_descriptors=max_file_descriptors(),
            durations={
                "updatelatency": replica.requests.replies.latency,
                "fsynctime": replica.log_writes,
                "snapshottime": replica.snapshots.durations,
                "election_time": self._elections,
            },
            why_not_ready=why_not_ready(replica),
            started_ms=self.started_ms,
            leader_searches=self._elections.count + (self._searching_since is not None),
            expired_sessions=self._expired["session"],
            expired_leases=self._expired["lease"],
            lost_audit_records=0 if self._audit is None else self._audit.lost,
            is_audit_failing=self._audit is not None and self._audit.is_failing,
            is_disk_full=not replica.background.disk_space.has_room,
        )

    def restart_statistics(self) -> None:
        """Reset the statistics. Counters from which `coord status` and `coord top` compute rates are not reset."""
        status = self._status()
        self._requests_before, self._writes_before = status.requests, status.latency
        self._replica.requests.replies.latency.forget_extremes()
        self.recent.clear()

    def restart_connections(self) -> None:
        self._replica.connections.restart_counts()
        self.recent.clear()

    def _status(self, viewer: Viewer | None = None) -> ServerStatus:
        return self._replica.status(viewer)

    def _directories(self) -> Directories:
        told = self._configuration
        if not told.log_directory:
            return Directories()
        return measure(told.log_directory, told.snapshot_directory, name_of(self._replica.snapshots.newest))


def why_not_ready(replica: Replica) -> str:
    """Return why clients should use another server, and a rolling restart should wait; "" if this server is ready."""
    role = replica.role
    if role in _NOT_READY:
        return _NOT_READY[role]
    if not replica.is_serving:
        return "no leader is known; check that a majority of the members run and reach each other"
    # A server announces itself through the log. When that command is applied, so is everything before its start.
    if not replica.command_queue.applied or replica.installation.is_under_way:
        return "this member catches up with the leader's log"
    slots = replica.command_queue.slots
    if slots and replica.now - slots[0].received_at > MAX_WRITE_WAIT:
        return f"a write has waited for more than {MAX_WRITE_WAIT:g} s; check the disks and the link to the leader"
    return ""


def _configuration(settings: Settings, directory: str) -> ZooKeeperSettings:
    timing = settings.timing
    log_directory = os.path.abspath(directory) if directory else ""
    members_at = settings.listens_to_members
    return ZooKeeperSettings(
        client_port=settings.client.port,
        tls_port=settings.tls.client.port if settings.tls.client is not None else -1,
        peer_port=members_at.port if members_at is not None else 0,
        log_directory=log_directory,
        snapshot_directory=os.path.join(log_directory, SNAPSHOTS_NAME) if directory else "",
        max_connections_per_address=settings.limits.max_connections_per_address,
        backlog=BACKLOG,
        min_session_ms=_ms(timing.min_session),
        max_session_ms=_ms(timing.max_session),
        tick_ms=_ms(timing.tick),
        election_ticks=round(timing.election / timing.tick),
        change_ticks=round(timing.member_change_timeout / timing.tick),
    )


def _mode(status: ServerStatus, is_read_only: bool) -> Mode | None:
    if status.leader is None:
        return Mode.READ_ONLY if is_read_only else None
    if list(status.members) == [status.member]:
        return Mode.STANDALONE
    modes = {Role.LEADER: Mode.LEADER, Role.FOLLOWER: Mode.FOLLOWER, Role.RECOVERING: Mode.FOLLOWER}
    return modes.get(status.role, Mode.OBSERVER)


def _leading(replica: Replica) -> Leading | None:
    raft = replica.raft
    if not isinstance(raft.role, Leader) or raft.configuration.members == (raft.member,):
        return None
    others = raft.role.progress.values()
    heard = [peer for peer in others if replica.now - peer.contact <= replica.config.raft.election_timeout]
    synced = [peer.member for peer in heard if peer.match_index >= max(1, raft.commit_index - MAX_SYNCED_LAG)]
    return Leading(
        followers=sum(peer.is_reachable for peer in others),
        synced_followers=sum(member in raft.configuration.voters for member in synced),
        synced_observers=sum(member in raft.configuration.learners for member in synced),
        uptime_ms=_ms(replica.now - replica.led_since),
    )


def _sessions(replica: Replica) -> Iterator[SessionStatistics]:
    machine = replica.machine
    for lease in machine.leases.after(0, "session"):
        expires_ms = replica.wall_ms + lease.deadline_ms - machine.clock_ms
        yield SessionStatistics(id=lease.id, timeout_ms=lease.ttl_ms, expires_ms=expires_ms)


def watched_paths_of(connections: Connections, watches: Watches) -> Iterator[tuple[int, str]]:
    for watcher in watches.connections:
        connection = connections.table.get(watcher)  # type: ignore[call-overload]
        if connection is not None:
            for path in watches.paths_of(watcher):
                yield connection.session, path


def connections_of(connections: Connections, hub: SocketHub, wall_ms: int) -> Iterator[ConnectionStatistics]:
    started_ms = wall_ms - _ms(connections.now)  # wall-clock time at which the connections' monotonic clock read 0
    for id_ in hub.connection_ids:
        connection = connections.table.get(id_)
        address = hub.endpoint(id_)
        if connection is None:  # no complete request yet, or a four-letter word: most likely this one
            yield ConnectionStatistics(
                address=address, is_secure=hub.is_secure(id_), received=1, expires_ms=wall_ms + _ms(PATIENCE)
            )
        else:
            yield _connection(connection, address, hub.is_secure(id_), started_ms)


def _connection(connection: Connection, address: str, is_secure: bool, started_ms: int) -> ConnectionStatistics:
    heard_ms = started_ms + _ms(max(connection.touched_at, connection.covered_at, connection.opened_at))
    return ConnectionStatistics(
        address=address,
        is_secure=is_secure,
        queued=len(connection.pending),
        received=connection.received,
        sent=connection.sent,
        session=connection.session,
        timeout_ms=connection.timeout_ms,
        established_ms=started_ms + _ms(connection.opened_at),
        heard_ms=heard_ms,
        expires_ms=heard_ms + (connection.timeout_ms or _ms(PATIENCE)),
    )


def _difference(writes: DurationStatistics, before: DurationStatistics) -> DurationStatistics:
    """Return the statistics of the writes since `before`."""
    if writes.samples == before.samples:
        return DurationStatistics()
    return replace(writes, samples=writes.samples - before.samples, total_ms=writes.total_ms - before.total_ms)


def _ms(seconds: float) -> int:
    return round(seconds * 1000)
