"""The consistency of single reads: the client first sends a request that checks this server, and then the read.

The two replies keep that order, so the state that the read shows is at least as new as the state that was checked.
"""

from collections.abc import Mapping
from functools import partial
from math import inf

from coord.core.frontend import reply_encoding
from coord.core.frontend.reply import Handler, Reply
from coord.core.frontend.request import BODY, Request, RequestRefused
from coord.core.raft import Raft
from coord.core.raft.follower import Follower
from coord.core.raft.leader import Leader
from coord.core.replica.context import ReplicaContext
from coord.core.replica.subsystem import Subsystem
from coord.core.state.machine import Machine
from coord_protocol.errors import Code
from coord_protocol.extensions import ConsistencyCheck, Freshness, FreshnessRequest
from coord_protocol.requests import OpCode

NEVER = -inf
"""Time of an event that has not happened yet."""

UNKNOWN_AGE = -1
"""`Freshness.age_ms` of a server that has not heard from a leader since its start."""


class FreshnessRequests(Subsystem):
    """The handler of the request that checks how recent this server's state is. The class is also a subsystem, because
    a busy server always lacks the newest entries: its age is the time that it needs to apply them."""

    def __init__(self, context: ReplicaContext) -> None:
        self._raft = context.raft
        self._machine = context.machine
        self._clock = context.clock
        self._current_at = NEVER
        """Latest time at which this server is known to have had all committed writes."""
        self._awaited: tuple[int, float] = 0, NEVER
        """A commit index that this server has learned, and the time at which that index was the newest. When the index
        is applied, `_current_at` advances to that time. A server that always lags a little never reaches the newest
        index, so it must remember an older one."""
        self.handlers: Mapping[int, Handler] = {OpCode.FRESHNESS: self._check}

    def _check(self, request: Request, reply: Reply) -> None:
        """Reply with the age of this server's state, after a quorum round if the requested consistency needs one."""
        asked = FreshnessRequest.decode(request.frame, BODY)
        encode = partial(self._encode_reply, asked.max_age_ms)
        if asked.check == ConsistencyCheck.LEADER:
            check_leader(self._raft, self._machine)
            encode = partial(self._encode_leader_reply, asked.max_age_ms)

        # A leader needs the round too: it may be deposed without knowing it, or be too new to know the commit index.
        needs_quorum_round = asked.check in (ConsistencyCheck.LINEARIZABLE, ConsistencyCheck.LEADER)
        if not needs_quorum_round:
            reply.answer(encode)
        elif request.caller.has_session:
            reply.answer_when_current(encode)
        else:
            raise RequestRefused(Code.NOT_READ_ONLY)

    def _encode_leader_reply(self, max_age_ms: int, xid: int, zxid: int) -> bytes:
        """Like `_encode_reply`, but return an error if this server has lost its leadership during the quorum round."""
        try:
            check_leader(self._raft, self._machine)
        except RequestRefused as refused:
            return reply_encoding.error(xid, zxid, refused.code, refused.text, refused.leader_hint)
        return self._encode_reply(max_age_ms, xid, zxid)

    def _encode_reply(self, max_age_ms: int, xid: int, zxid: int) -> bytes:
        """Return the age of the present state, or an error if it exceeds `max_age_ms`. A negative value means no
        limit."""
        age_ms = self._measure_age_ms()
        member = self._raft.member

        if max_age_ms < 0 or (age_ms != UNKNOWN_AGE and age_ms <= max_age_ms):
            return reply_encoding.ok(xid, zxid, Freshness(member, age_ms).encode())
        age = "of unknown age, as it has not heard from a leader yet" if age_ms == UNKNOWN_AGE else f"{age_ms} ms old"
        text = f"the state of server {member} is {age}, and the request allows {max_age_ms} ms"
        return reply_encoding.error(xid, zxid, Code.STALE_STATE, text)

    def _measure_age_ms(self) -> int:
        """Return the time since this server had all committed writes, as far as a leader has told it."""
        now = self._clock.now
        self.tick(now)
        return UNKNOWN_AGE if self._current_at == NEVER else round((now - self._current_at) * 1000)

    def tick(self, now: float) -> None:
        """Advance `_current_at`. A busy server never reaches the newest index, so it also waits for an older index."""
        applied = self._machine.applied_index
        newest = self._newest_known(now)
        reached = [heard_at for index, heard_at in (self._awaited, newest) if applied >= index]
        if reached:
            self._current_at = max(self._current_at, *reached)
            self._awaited = newest

    def _newest_known(self, now: float) -> tuple[int, float]:
        """Return the highest index that this server knows of and that may be committed, and the time of that knowledge.

        A follower may acknowledge writes beyond the leader's commit index (`coord.core.raft.follower`), and a learner
        is not told how far. Every entry that the leader has sent therefore counts.
        """
        raft = self._raft
        role = raft.role
        log = raft.log

        if raft.leader is None or log.term_at(raft.commit_index) != raft.term:
            return self._awaited  # before the first commit of a term, the commit index may be too low
        if isinstance(role, Leader):
            return role.read_index(raft), role.heard_at(now)
        assert isinstance(role, Follower), "a candidate knows no leader"
        reported = log.reported_commit if log.reported_term == raft.term else 0
        offered = 0 if role.offer is None else role.offer.log_id.index
        return max(raft.commit_index, role.match_index, reported, offered), role.contact


def check_leader(raft: Raft, machine: Machine) -> Leader:
    """Return the leader's role if this server is the leader. Otherwise raise `RequestRefused`, with the leader's
    address for clients."""
    leader = raft.leader
    if isinstance(raft.role, Leader):
        return raft.role
    if leader is None:
        raise RequestRefused(Code.NOT_LEADER, "no leader is known")
    announced = machine.members.announced.get(leader)
    info = raft.configuration.info_of(leader)
    address = announced.client if announced else ""
    if not address and info:
        address = info.client
    raise RequestRefused(Code.NOT_LEADER, f"member {leader} leads: ask {address or 'that server'}", leader_hint=address)
