"""Invariants of servers with reader processes. All other checks apply to their clients as well.

barrier     A reply shows all that any process of the server had shown when the request arrived.
sessions    A reader keeps no connection of a session that has ended or moved.
leftovers   In the end, all readers run and have the main process's state. Nothing remains of closed connections.
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field

from coord.frontend.inputs import ConnectionId
from coord.raft.types import MemberId
from coord.readers.link import MAX_LAG_TICKS, PROBE_INTERVAL
from coord.readers.reader import Reader
from coord.sim.servers.server import Server
from coord.sim.violation import Violation
from coord_client.connection import MAX_REPLY_BYTES
from coord_protocol.frames import REPLY_HEADER, REQUEST_HEADER, FrameSplitter
from tests.sim.readers import readers_of, supervisor_of

REPLACED_WITHIN = 1.5 * MAX_LAG_TICKS * PROBE_INTERVAL
"""Seconds until a running main process has replaced a reader that hangs. It skips probes during an entry batch."""


class _Frames:
    """Frames of one direction of a connection, without the handshake."""

    def __init__(self) -> None:
        self._splitter = FrameSplitter(MAX_REPLY_BYTES)
        self._has_begun = False

    def feed(self, data: bytes) -> list[bytes]:
        frames = self._splitter.feed(data)
        if frames and not self._has_begun:
            self._has_begun = True
            del frames[0]
        return frames


@dataclass(slots=True)
class _Traffic:
    requests: _Frames = field(default_factory=_Frames)
    replies: _Frames = field(default_factory=_Frames)
    lowest: dict[int, int] = field(default_factory=dict)
    """Lowest valid zxid of the reply to each unanswered request, by xid."""


class Barrier:
    """Checks the bytes of all clients of a main process and of its readers."""

    def __init__(self, member: MemberId) -> None:
        self._member = member
        self._shown = 0
        """Highest zxid in any reply."""
        self._traffic: defaultdict[ConnectionId, _Traffic] = defaultdict(_Traffic)

    def on_requests(self, connection: ConnectionId, data: bytes) -> None:
        traffic = self._traffic[connection]
        for frame in traffic.requests.feed(data):
            traffic.lowest[REQUEST_HEADER.unpack_from(frame)[0]] = self._shown

    def on_replies(self, connection: ConnectionId, data: bytes) -> None:
        traffic = self._traffic[connection]
        for frame in traffic.replies.feed(data):
            xid, zxid, _ = REPLY_HEADER.unpack_from(frame)
            if xid < 0:  # events and pings have no xid of their own
                continue
            lowest = traffic.lowest.pop(xid)
            if zxid < lowest:
                raise Violation(
                    "a client sees all that another client of its server has seen",
                    f"server {self._member} had shown {lowest}, and answers connection {connection} at {zxid}",
                )
            self._shown = max(self._shown, zxid)


def check_sessions(member: MemberId, reader: Reader) -> None:
    """Check the connections of a reader after its turn."""
    if reader._applier.is_interrupted:
        return
    for number, connection in reader.frontend.connections.by_session.items():
        session = reader.machine.leases.session(number)
        if session is None or session.epoch != connection.caller.epoch:
            raise Violation(
                "a connection ends when its session ends or moves",
                f"a reader of server {member} still serves session {number} at {reader.machine.applied_index}",
            )


def leftovers_of(server: Server) -> Iterator[str]:
    """Describe each difference between a server and an idle one whose sessions have all ended."""
    supervisor, readers = supervisor_of(server), readers_of(server)
    if supervisor is None:
        return
    replica, feed, name = supervisor.replica, supervisor.feed, f"member {server.member}"
    if not len(readers) == len(feed.links.attached) == server.environment.hardware.readers:
        yield f"{name} has {len(readers)} readers and {len(feed.links.attached)} links"
    if proxies := {*feed._delegations.sinks, *replica.frontend.connections.table} - supervisor.process.wires.keys():
        yield f"{name} keeps the proxies {sorted(proxies)}"
    for reader in readers:
        core = reader.core
        if core.machine.applied_index != replica.machine.applied_index or core._applier.has_more:
            yield f"{name} is at {replica.machine.applied_index}, and its reader at {core.machine.applied_index}"
        if closed := {*core._remote._proxies, *core.frontend.watches.connections}:
            yield f"a reader of {name} keeps delegations or watches of the connections {sorted(closed)}"
        if core.uplink.command_queue.receivers or core._numbered:
            yield f"a reader of {name} waits for commands"
