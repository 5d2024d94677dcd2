"""Operators' requests about members: change the members, and transfer leadership.

A change is requested with a command, which is checked when it is applied (`coord.tree.members`). coord's own request is
answered at that time; ZooKeeper's `reconfig` is answered when the change is done or given up. A transfer of leadership
must be sent to the leader.
"""

from collections.abc import Callable

from msgspec.structs import replace

from coord.config import ReplicaConfig
from coord.frontend.command_queue import CommandQueue
from coord.frontend.connection import BODY, Connection, Slot
from coord.frontend.replies import ReplyQueue
from coord.frontend.writes import RequestRefused
from coord.raft import MemberId, Raft
from coord.replica.operations.freshness import check_leader
from coord.replica.operations.reconfig import change_of
from coord.tree import commands
from coord.tree.feature_levels import CRDT_FEATURE_LEVEL
from coord.tree.machine import Machine
from coord.tree.members import Joining, MembersChange, encode_change
from coord.tree.outcomes import Outcome, Refusal
from coord.tree.tree import CONFIG_PATH
from coord_protocol.errors import Code
from coord_protocol.extensions import ChangeMembersRequest, TransferLeadershipRequest
from coord_protocol.requests import GetDataResponse, ReconfigRequest

_CHANGE_REFUSED = int(Code.CHANGE_REFUSED)

Asked = Callable[[Slot, int, Outcome], None]
"""Called with the outcome of the command."""


class MemberRequests:
    def __init__(
        self, config: ReplicaConfig, raft: Raft, machine: Machine, command_queue: CommandQueue, replies: ReplyQueue
    ) -> None:
        self._is_reconfig_on = config.reconfig
        self._raft = raft
        self._machine = machine
        self._command_queue = command_queue
        self._replies = replies
        self._waiting: list[Slot] = []
        """`reconfig` requests whose change is in progress."""

    # -- coord's own requests

    def change(self, connection: Connection, xid: int, frame: bytes) -> None:
        def asked(slot: Slot, zxid: int, outcome: Outcome) -> None:
            if isinstance(outcome, Refusal):
                self._replies.fail(slot, _CHANGE_REFUSED, outcome.text)
            elif type(outcome) is Code:
                self._replies.fail(slot, outcome)
            else:
                self._replies.succeed(slot)

        request = ChangeMembersRequest.decode(frame, BODY)
        joining = [Joining(MemberId(one.member), one.address or "", one.is_learner) for one in request.joining]
        leaving = [MemberId(member) for member in request.leaving]
        change = MembersChange(tuple(joining), tuple(leaving), request.version)
        self._ask(connection, xid, self._with_hand_over(change) if request.needs_hand_over else change, asked)

    def transfer(self, connection: Connection, xid: int, frame: bytes) -> None:
        """Start a transfer of leadership and answer at once. Whether it succeeds is visible in the server's status."""
        target = TransferLeadershipRequest.decode(frame, BODY).member
        self._check_transfer(target)
        self._raft.transfer_leadership(self._raft.now, MemberId(target) if target else None)
        self._replies.settle_at_once(connection, xid)

    def _check_transfer(self, target: int) -> None:
        raft = self._raft
        check_leader(raft, self._machine)
        others = [voter for voter in raft.configuration.voters if voter != raft.member]
        if target == raft.member:
            raise RequestRefused(_CHANGE_REFUSED, f"member {target} leads already")
        if (target and target not in others) or not others:
            listed = ", ".join(map(str, others)) or "none"
            raise RequestRefused(_CHANGE_REFUSED, f"member {target} has no vote and cannot lead; who could: {listed}")

    # -- ZooKeeper's request

    def reconfig(self, connection: Connection, xid: int, frame: bytes) -> None:
        if not self._is_reconfig_on:
            raise RequestRefused(int(Code.RECONFIG_DISABLED))
        change = self._with_hand_over(change_of(ReconfigRequest.decode(frame, BODY)))
        if not connection.is_operator:
            # ZooKeeper checks the version first, and one of kazoo's tests relies on it.
            is_old = change.version not in (-1, self._machine.members.membership.index)
            raise RequestRefused(Code.BAD_VERSION if is_old else Code.NO_AUTH)
        self._ask(connection, xid, change, self._when_asked(change))

    def _when_asked(self, change: MembersChange) -> Asked:
        def asked(slot: Slot, zxid: int, outcome: Outcome) -> None:
            members = self._machine.members.membership.configuration.members
            leaving = tuple(member for member in change.leaving if member in members)
            is_flawed = isinstance(outcome, Refusal) and outcome.code == Code.BAD_ARGUMENTS
            if is_flawed and leaving != change.leaving:
                # ZooKeeper accepts the removal of a server that is no longer a member, so that scripts can be repeated.
                rest = replace(change, leaving=leaving)
                if leaving or change.joining:
                    slot.finish = self._when_asked(rest)
                    assert slot.connection is not None, "a client asked for it"
                    self._command_queue.add(_command_of(rest, slot.connection), slot)
                    return
                outcome = None
            if outcome is None:
                self._waiting.append(slot)
                self.tick()
            else:
                assert isinstance(outcome, Code | Refusal)
                self._replies.fail(slot, outcome.code if isinstance(outcome, Refusal) else outcome)

        return asked

    def tick(self) -> None:
        """Answer the `reconfig` requests whose change is done or given up."""
        if self._waiting and self._machine.members.desired is None:
            waiting, self._waiting = self._waiting, []
            for slot in waiting:
                if self._machine.members.failure:
                    self._replies.fail(slot, int(Code.NEW_CONFIG_NO_QUORUM))
                else:
                    znode = self._machine.znodes[CONFIG_PATH]
                    self._replies.succeed(slot, GetDataResponse(znode.data, znode.stat()).encode())

    # -- both

    def _with_hand_over(self, change: MembersChange) -> MembersChange:
        return replace(change, needs_hand_over=self._machine.feature_levels.in_force >= CRDT_FEATURE_LEVEL)

    def _ask(
        self, connection: Connection, xid: int, change: MembersChange, asked: Callable[[Slot, int, Outcome], None]
    ) -> None:
        self._replies.expect(connection, xid, _command_of(change, connection), asked)


def _command_of(change: MembersChange, connection: Connection) -> bytes:
    return commands.change_members(connection.session, connection.epoch, encode_change(change))
