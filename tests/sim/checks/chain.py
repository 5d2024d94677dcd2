"""Invariants of chain subtrees (`coord.core.features.chain`), across all servers.

    leases   When a client is sent a chain change, each process with a valid read lease has applied that change.
             The same holds when any process takes an index to be stable, and for a member that reports an index.
    reads    The answer to a chain read includes each chain change that any client was sent before the read arrived.

The checks take the changes from the bytes on the clients' connections, and the policies from the policy znodes. So they
do not rely on the server's record of what is dirty. The replay (`tests.sim.consistency.replay`) checks that an answer
shows the state at its zxid.
"""

from typing import Final, NamedTuple

from coord.core.assembly import ServerParts
from coord.core.frontend.inputs import ConnectionId
from coord.core.raft.types import MemberId
from coord.core.replica.messages import ChainReport
from coord.core.state.machine import Machine
from coord.core.state.outcomes import READ_LEASE_REFUSED, Outcome
from coord.testing.sim.servers.server import Server
from coord.testing.sim.trace import Trace
from coord.testing.sim.violation import Violation
from coord_protocol.errors import Code
from coord_protocol.frames import REPLY_HEADER, REQUEST_HEADER
from coord_protocol.multi import decode_multi_response, find_failure, iterate_multi_request
from coord_protocol.numbering import FIRST_NUMBERED_XID, RecallResponse, split_numbered
from coord_protocol.paths import parent_of
from coord_protocol.policies import POLICY_PATH, Policy
from coord_protocol.records import EventType, WatcherEvent
from coord_protocol.requests import ExistsResponse, OpCode, SyncRequest
from tests.sim.checks.views import ProcessView

SHOWN: Final = "each lease holder has a chain change before a client sees it"
STABLE: Final = "each lease holder has a stable index"
REPORTED: Final = "a lease holder has the index that it reports"
READS: Final = "a chain read includes all chain changes that were shown"

CHAIN_POLICY: Final = str(Policy(is_chain=True)).encode()

_READS: Final = frozenset({OpCode.GET_DATA, OpCode.EXISTS, OpCode.GET_CHILDREN2})
"""Reads whose answer ends with the `Stat` of the znode."""

_WRITES: Final = frozenset(
    {
        *(OpCode.CREATE, OpCode.CREATE2, OpCode.CREATE_CONTAINER, OpCode.CREATE_TTL, OpCode.CREATE_WITH_LEASE),
        *(OpCode.DELETE, OpCode.SET_DATA, OpCode.SET_ACL, OpCode.MULTI, OpCode.CLAIM, OpCode.CONTEND, OpCode.PUT_TTL),
        OpCode.PUT_PROTECTED,
        OpCode.PUT_PROTECTED,
    }
)
_REVEALING: Final = frozenset({Code.OK, Code.NO_NODE, Code.NODE_EXISTS, Code.BAD_VERSION})
"""Results that depend on the state of the znode."""

_EVENT_XID: Final = -1
_STAT_BYTES: Final = 68


class _Request(NamedTuple):
    opcode: int
    frame: bytes
    applied: int
    """Applied index of the process when the request arrived."""
    shown: int
    """`ChainChecks._shown` when the request arrived."""
    session: int


class ChainChecks:
    def __init__(self) -> None:
        self._servers: dict[MemberId, Server] = {}
        self._requests: dict[tuple[ConnectionId, int], _Request] = {}
        """Unanswered reads and writes, by connection and xid."""
        self._numbered: dict[tuple[int, int], _Request] = {}
        """Numbered writes, by session and number. The reply to a recall shows their results."""
        self._shown = 0
        """Highest index of a chain change that any client was sent."""
        self._stable = 0
        """Highest index that any process has taken to be stable."""
        self._holders: set[int] = set()
        """Holders of read leases in the newest state."""

    def on_requests(self, process: ProcessView, connection: ConnectionId, frames: list[bytes]) -> None:
        machine = process.machine
        if machine.indexes.policies is None:
            return
        for frame in frames:
            xid, opcode = REQUEST_HEADER.unpack_from(frame)
            if opcode in _READS or opcode in _WRITES or opcode == OpCode.RECALL:
                request = _Request(opcode, frame, machine.applied_index, self._shown, process.session_of(connection))
                self._requests[connection, xid] = request
                if xid >= FIRST_NUMBERED_XID and (number := split_numbered(frame)[1]) is not None:
                    self._numbered[request.session, number.number] = request
            if opcode in _READS and machine.indexes.policies.chains:
                _mark_read(process, _path_of(frame))

    def on_output(self, process: ProcessView, connection: ConnectionId, frames: list[bytes]) -> None:
        """Check the replies and events that a process sends at this moment."""
        policies = process.machine.indexes.policies
        for frame in frames:
            xid, zxid, error = REPLY_HEADER.unpack_from(frame)
            request = self._requests.pop((connection, xid), None)
            if policies is None or not policies.chains:
                continue
            if xid == _EVENT_XID:
                event = WatcherEvent.decode(frame[REPLY_HEADER.size :])
                self._show(process, event.path or "/", change_shown_by(event, zxid, process.machine))
            elif request is None or error not in _REVEALING:
                continue
            elif request.opcode in _READS:
                self._on_read(process, request, frame)
            elif request.opcode == OpCode.RECALL:
                self._on_recall(process, request.session, frame)
            else:
                for path in _paths_evaluated(request, frame[REPLY_HEADER.size :]):
                    self._show(process, path, zxid)

    def _on_recall(self, process: ProcessView, session: int, reply: bytes) -> None:
        for outcome in RecallResponse.decode(reply, REPLY_HEADER.size).outcomes:
            write = self._numbered.get((session, outcome.number))
            if write is not None and outcome.err in _REVEALING:
                for path in _paths_evaluated(write, outcome.body or b""):
                    self._show(process, path, outcome.zxid)

    def _on_read(self, process: ProcessView, request: _Request, reply: bytes) -> None:
        _, zxid, error = REPLY_HEADER.unpack_from(reply)
        path = _path_of(request.frame)
        since = _chain_since(process.machine, path)
        if since is not None and since <= request.applied and zxid < request.shown:
            raise Violation(READS, f"server {process.member} reads {path} at {zxid}, after {request.shown} was shown")
        if since is not None and error == Code.OK:
            stat = ExistsResponse.decode(reply[-_STAT_BYTES:]).stat
            self._show(process, path, max(stat.mzxid, stat.pzxid))

    def _show(self, process: ProcessView, path: str, zxid: int) -> None:
        """Record that a client is sent the state of a znode at `zxid`."""
        if zxid <= self._shown:
            return
        since = _chain_since(process.machine, path)
        if since is not None and since < zxid:
            self._shown = zxid
            for server in self._servers.values():
                _check_holder(server, zxid, SHOWN, f"server {process.member} shows {path} at")

    def on_turn(self, process: ProcessView) -> None:
        """Check a process after its turn. It may have a new lease, or a new stable index."""
        if process.chain.stable_index > self._stable:
            self._stable = process.chain.stable_index
            for server in self._servers.values():
                _check_holder(server, self._stable, STABLE, "a server knows as stable")
        elif process.machine.applied_index < self._stable:
            _check_holder(process.server, self._stable, STABLE, "a server knows as stable")

    # Situations that the runs must reach.

    def on_replica(self, server: Server, parts: ServerParts) -> None:
        self._servers[server.member] = server
        chain, context, trace = parts.chain, parts.replica.context, server.environment.trace
        on_outcome, tick = chain._on_outcome, chain._relay.tick

        def observed_outcome(requested_at: float, zxid: int, outcome: Outcome) -> None:
            # The first request of a process is always refused.
            if outcome == READ_LEASE_REFUSED and chain._request_index:
                trace.mark("read lease refused for lag")
            on_outcome(requested_at, zxid, outcome)

        def observed_tick(now: float) -> None:
            paused_until, earlier_messages = chain._relay._paused_until, len(context.outbox.messages)
            tick(now)
            if len(context.outbox.messages) > earlier_messages:
                trace.mark("append relayed" if context.raft.is_leader else "append passed on")
            if chain._relay._paused_until != paused_until:
                trace.mark("relay failed")

        chain._on_outcome = observed_outcome
        chain._relay.tick = observed_tick

    def on_new_state(self, machine: Machine, trace: Trace) -> None:
        if self._holders != machine.chain.leases.keys():
            if self._holders.difference(machine.chain.leases):
                trace.mark("read lease expired")
            self._holders = set(machine.chain.leases)


def check_report(server: Server, report: ChainReport) -> None:
    """Check a report when it is sent: the member may be stopped before the end of this turn."""
    _check_holder(server, report.index, REPORTED, f"member {server.member} reports")


def change_shown_by(event: WatcherEvent, zxid: int, machine: Machine) -> int:
    """Return the zxid of the newest change that an event with `zxid` shows; 0 if later changes have replaced it.

    The wake-up of a consumer or a contender has the zxid of the end of an entry batch, which may change nothing in the
    subtree. That event shows the earlier changes of its queue or lock.
    """
    if event.type not in (EventType.ITEM_FREE, EventType.LOCK_GRANTED):
        return zxid
    path, znodes = event.path or "/", machine.znodes
    if (parent := znodes.get(path if event.type == EventType.ITEM_FREE else parent_of(path))) is None:
        return 0
    changes = [parent.pzxid, *(znodes[child].pzxid for child in parent.children or ())]
    return max((each for each in changes if each <= zxid), default=0)


def has_lease(process: ProcessView) -> bool:
    """Return whether a process would answer a chain read alone."""
    return process.server.clock.now() < process.chain.lease_until


def _check_holder(server: Server, index: int, rule: str, claim: str) -> None:
    """Check that a server with a valid lease would answer a read with the entries up to `index`."""
    if server.process is None:
        return
    process = ProcessView.of(server, server.process.replica)
    if process.machine.applied_index < index and has_lease(process):
        raise Violation(rule, f"{claim} {index}; member {server.member} is at {process.machine.applied_index}")


def _mark_read(process: ProcessView, path: str) -> None:
    if _chain_since(process.machine, path) is None:
        return
    trace, znode = process.server.environment.trace, process.machine.znodes.get(path)
    if not has_lease(process):
        trace.mark("chain read without a lease")
    elif znode is not None and znode.mzxid > process.chain.stable_index:
        trace.mark("dirty read")


def _chain_since(machine: Machine, path: str) -> int | None:
    """Return the index since which a znode belongs to a chain subtree; None if it belongs to none."""
    while len(path) > 1:
        policy = machine.znodes.get(POLICY_PATH + path)
        if policy is not None and policy.data == CHAIN_POLICY:
            return policy.mzxid
        path = parent_of(path)
    return None


def _path_of(request: bytes) -> str:
    """Return the path with which the record of a request begins."""
    return SyncRequest.decode_from(request, REQUEST_HEADER.size)[0].path or "/"


def _paths_evaluated(write: _Request, answer: bytes) -> list[str]:
    """Return the paths on which the result of a write depends. A multi ends at its first failed operation."""
    if write.opcode != OpCode.MULTI:
        return [_path_of(write.frame)]
    if not answer:
        return []
    operations = list(iterate_multi_request(write.frame, REQUEST_HEADER.size))
    culprit = find_failure(decode_multi_response(answer, 0))
    if culprit is not None:
        operations = operations[: culprit[0] + 1] if culprit[1] in _REVEALING else []
    return [record.path for _, record in operations if hasattr(record, "path")]
