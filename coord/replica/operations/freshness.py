"""Consistency of single reads: the client first sends a request that checks this server, and then the read.

The replies have the same order, so the state that the read shows is at least as new as the one that was checked.
"""

from coord.frontend import reply_encoding
from coord.frontend.connection import BODY, Connection
from coord.frontend.connections import Connections
from coord.frontend.read_index import ReadIndexWaiters
from coord.frontend.replies import ReplyQueue
from coord.frontend.writes import RequestRefused
from coord.raft import Raft
from coord.raft.leader import Leader
from coord.raft.lease import NEVER
from coord.raft.types import MemberId
from coord.tree.machine import Machine
from coord_protocol.errors import Code
from coord_protocol.extensions import ConsistencyCheck, Freshness, FreshnessRequest


class FreshnessRequests:
    def __init__(
        self,
        raft: Raft,
        machine: Machine,
        connections: Connections,
        replies: ReplyQueue,
        read_waiters: ReadIndexWaiters,
    ) -> None:
        self._raft = raft
        self._machine = machine
        self._connections = connections
        self._replies = replies
        self._read_waiters = read_waiters
        self._current_at = NEVER

    def check(self, connection: Connection, xid: int, frame: bytes) -> None:
        request = FreshnessRequest.decode(frame, BODY)
        if request.check == ConsistencyCheck.LEADER:
            check_leader(self._raft, self._machine)
        if request.check != ConsistencyCheck.LINEARIZABLE:
            self._replies.answer_in_turn(connection, xid, self._answer, frame)
        elif connection.is_open:
            slot = self._replies.expect(connection, xid)
            slot.frame = frame
            self._read_waiters.add(lambda index: self._replies.settle(slot, self._answer))
        else:
            raise RequestRefused(int(Code.NOT_READ_ONLY))

    def _answer(self, connection: Connection, xid: int, frame: bytes) -> bytes:
        age_ms = self.age_ms()
        max_age_ms = FreshnessRequest.decode(frame, BODY).max_age_ms
        if max_age_ms >= 0 and not 0 <= age_ms <= max_age_ms:
            text = f"{age_ms} ms old" if age_ms >= 0 else "of unknown age, as it has not heard from a leader yet"
            text = f"the state of server {self._raft.member} is {text}, and the request allows {max_age_ms} ms"
            return reply_encoding.error(xid, self._machine.applied_index, int(Code.STALE_STATE), text)
        return reply_encoding.ok(xid, self._machine.applied_index, Freshness(self._raft.member, age_ms).encode())

    def age_ms(self) -> int:
        """Return the time since this server had all committed writes, as far as a leader has told it; -1 if it has not
        heard from one since its start."""
        raft = self._raft
        now = self._connections.now  # `raft.now` is still the time of the previous turn
        if self._machine.applied_index >= raft.commit_index:
            heard_at = raft.role.heard_at(now) if isinstance(raft.role, Leader) else raft.promise.heard_at
            self._current_at = max(self._current_at, heard_at)
        return -1 if self._current_at == NEVER else round((now - self._current_at) * 1000)


def check_leader(raft: Raft, machine: Machine) -> None:
    """Raise `RequestRefused`, with the leader's address for clients, unless this server is the leader."""
    if raft.is_leader:
        return
    leader = raft.leader
    if leader is None:
        raise RequestRefused(int(Code.NOT_LEADER), "no leader is known")
    address = client_address(raft, machine, leader)
    raise RequestRefused(
        int(Code.NOT_LEADER), f"member {leader} leads: ask {address or 'that server'}", leader_hint=address
    )


def client_address(raft: Raft, machine: Machine, member: MemberId) -> str:
    """Return HOST:PORT where clients reach a member, or "" if it is unknown."""
    announced = machine.members.announced.get(member)
    info = raft.configuration.info_of(member)
    return (announced.client if announced else "") or (info.client if info else "")
