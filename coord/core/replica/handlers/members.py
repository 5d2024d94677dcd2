"""Operators' requests about members: change the members, and transfer the leadership.

A change is requested with a command, which is checked when it is applied (`coord.core.state.cluster.members`). coord's
own request is answered at that time. ZooKeeper's `reconfig` is answered later, when the change is done or given up. A
transfer of the leadership must be requested from the leader.
"""

from collections.abc import Mapping
from functools import partial

from msgspec.structs import replace

from coord.core.frontend.reply import Handler, Reply
from coord.core.frontend.request import BODY, Caller, Request, RequestRefused
from coord.core.raft import MemberId
from coord.core.replica.context import ReplicaContext
from coord.core.replica.handlers.freshness import check_leader
from coord.core.replica.handlers.reconfig import parse_change
from coord.core.replica.subsystem import Subsystem
from coord.core.state.cluster.configuration import requested_text
from coord.core.state.cluster.members import Joining, MembersChange
from coord.core.state.log import commands
from coord.core.state.outcomes import MembersRefusal, Outcome
from coord.core.state.znodes.tree import CONFIG_PATH
from coord_protocol.errors import Code
from coord_protocol.extensions.operators import ChangeMembersRequest, TransferLeadershipRequest
from coord_protocol.requests import ANY_VERSION, GetDataResponse, OpCode, ReconfigRequest


class MemberRequests(Subsystem):
    """The handlers of the requests that change the members or the leader. The class is also a subsystem, so that it
    learns when a change has ended."""

    def __init__(self, context: ReplicaContext) -> None:
        self._is_reconfig_on = context.config.reconfig
        self._raft = context.raft
        self._machine = context.machine
        self._waiting: list[Reply] = []
        """Replies to the `reconfig` requests whose change is in progress."""
        self.handlers: Mapping[int, Handler] = {
            OpCode.CHANGE_MEMBERS: self._change,
            OpCode.TRANSFER_LEADERSHIP: self._transfer,
            OpCode.RECONFIG: self._reconfig,
        }

    # coord's own requests

    def _change(self, request: Request, reply: Reply) -> None:
        def on_outcome(zxid: int, outcome: Outcome) -> None:
            if isinstance(outcome, MembersRefusal):
                reply.fail(Code.CHANGE_REFUSED, outcome.text)
            elif type(outcome) is Code:
                reply.fail(outcome)
            else:
                reply.succeed()

        record = ChangeMembersRequest.decode(request.frame, BODY)
        joining = [
            Joining(MemberId(server.member), server.address or "", server.is_learner) for server in record.joining
        ]
        change = MembersChange(
            tuple(joining), tuple(map(MemberId, record.leaving)), record.version, needs_hand_over=record.needs_hand_over
        )
        reply.propose(_encode_command(change, request.caller), on_outcome)

    def _transfer(self, request: Request, reply: Reply) -> None:
        """Start a transfer of the leadership, and reply at once. The server's status shows whether it succeeds."""
        raft = self._raft
        target = TransferLeadershipRequest.decode(request.frame, BODY).member  # 0 leaves the choice to the leader
        leader = check_leader(raft, self._machine)

        others = [voter for voter in raft.configuration.voters if voter != raft.member]
        if target == raft.member:
            raise RequestRefused(Code.CHANGE_REFUSED, f"member {target} is already the leader")
        if not others:
            raise RequestRefused(Code.CHANGE_REFUSED, f"member {raft.member} is a single server")
        if target and target not in others:
            listed = ", ".join(map(str, others))
            raise RequestRefused(
                Code.CHANGE_REFUSED, f"member {target} is not a voter and cannot lead; the other voters are: {listed}"
            )

        successors = [MemberId(target)] if target else leader.rank_successors(raft)
        if successors and not self._may_succeed(successors[0]):
            successor = successors[0]
            remedy = "choose another member" if target else "no other voter is available: start one"
            raise RequestRefused(
                Code.CHANGE_REFUSED,
                f"member {successor} avoids the leadership, and leads only when no other member can;"
                f" {remedy}, or restart member {successor} without the setting `avoid_leadership`",
            )

        if successors:
            alternatives = [member for member in successors[1:] if self._may_succeed(member)]
            raft.transfer_leadership(raft.now, successors[0], alternatives)
        reply.succeed()

    def _may_succeed(self, member: MemberId) -> bool:
        """Return False for a member that avoids the leadership, unless this leader avoids it too."""
        announced = self._machine.members.announced.get(member)
        return announced is None or not announced.avoids_leadership or self._raft.config.avoids_leadership

    # ZooKeeper's request

    def _reconfig(self, request: Request, reply: Reply) -> None:
        if not self._is_reconfig_on:
            raise RequestRefused(Code.RECONFIG_DISABLED)
        change = replace(parse_change(ReconfigRequest.decode(request.frame, BODY)), needs_hand_over=True)
        if not request.caller.is_operator:
            # ZooKeeper checks the version first, and one of kazoo's tests relies on that.
            is_old = change.version not in (ANY_VERSION, self._machine.members.version)
            raise RequestRefused(Code.BAD_VERSION if is_old else Code.NO_AUTH)
        reply.propose(_encode_command(change, request.caller), partial(self._on_reconfig, reply))

    def _on_reconfig(self, reply: Reply, zxid: int, outcome: Outcome) -> None:
        """Handle the outcome of the command that has requested a change."""
        if outcome is None:
            self._waiting.append(reply)
            self.on_progress()
        else:
            assert isinstance(outcome, Code | MembersRefusal), "the outcome of a membership change is None or an error"
            reply.fail(outcome.code if isinstance(outcome, MembersRefusal) else outcome)

    def on_progress(self) -> None:
        """Answer the `reconfig` requests whose change is done or given up."""
        members = self._machine.members
        if self._waiting and members.target is None:
            waiting = self._waiting
            self._waiting = []
            for reply in waiting:
                if members.failure:
                    reply.fail(Code.NEW_CONFIG_NO_QUORUM)
                else:
                    text = requested_text(members.visible_membership, members.announced)
                    reply.succeed(GetDataResponse(text, self._machine.znodes[CONFIG_PATH].stat()).encode())


def _encode_command(change: MembersChange, caller: Caller) -> bytes:
    return commands.encode(change, caller.session, caller.epoch)
