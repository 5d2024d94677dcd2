"""Members of the cluster, and the state of a change of members.

    1. requested  `MembersChange`: the operator's request. It is checked here, with the same result on every member.
                  Only one change can be in progress.
    2. target     `TargetMembers`. The leader writes one configuration after another into the log to reach
                  this target (`coord.core.replica.leadership.membership_changes`).
    3. done       The newest configuration has the target members; or the leader gave up, and the change is reverted.

A new leader continues from `target`, so a change survives the loss of its leader.

A single server stays single, and a cluster keeps at least two voters, as in ZooKeeper by default. A sole voter elects
itself, so a second process, started from an old copy of its directory or from an empty directory, would serve clients
alongside the real cluster (split brain).
"""

import hmac
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from typing import Annotated, Any, Final

import msgspec
from msgspec.structs import replace

from coord.core.limits import Limit
from coord.core.raft.membership import MAX_MEMBER_ID, UNKNOWN_MEMBERSHIP, Configuration, MemberInfo, Membership
from coord.core.raft.types import Index, MemberId
from coord.core.state.cluster.configuration import Addresses, requested_text
from coord.core.state.log.command_bodies import Body, Int64
from coord.core.state.log.origins import CLUSTER_SENDER
from coord.core.state.outcomes import MembersRefusal
from coord_protocol.errors import Code

PASSWORD_BYTES = 16
"""Length of a session's password in ZooKeeper's handshake."""

MAX_MEMBERS: Final[Annotated[int, Limit(smallest=12)]] = 255
"""Maximum number of members, including learners. A configuration of this size is still a small log entry."""


@dataclass(frozen=True, slots=True)
class ClusterIdentity:
    """Cluster id and secret, generated once by the cluster's first leader. Session passwords derive from the
    secret."""

    id: int
    secret: bytes
    """Empty in a state that was imported from ZooKeeper, until the first leader has generated the secret."""

    def password_of(self, session: int) -> bytes:
        """Return the password of the session with this id."""
        return hmac.digest(self.secret, session.to_bytes(8, "big", signed=True), "sha256")[:PASSWORD_BYTES]


class Joining(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A member to add or to change. For a present member, this can change its address or its role."""

    member: MemberId
    address: str
    """HOST:PORT for other members; "" keeps the address of a present member."""
    is_learner: bool = False
    client: str = ""
    election: str = ""
    """`client` and `election` become the fields of the same names in `MemberInfo`. Only a `reconfig` sets them."""


class MembersChange(Body, frozen=True, tag=13):
    """Requested change of members."""

    joining: tuple[Joining, ...] = ()
    leaving: tuple[MemberId, ...] = ()
    version: Int64 = -1
    """Index of the configuration that the change applies to, or -1 for any."""
    is_whole: bool = False
    """Whether `joining` is the complete new list of members."""
    needs_hand_over: bool = False
    """Whether to give up if a leaving member cannot hand over its writes to CRDT subtrees."""
    is_reconfig: bool = False
    """Whether ZooKeeper's rules apply: the change always makes a new version, a leaving server need not be a member,
    and a joining server need not have started."""


class TargetMembers(msgspec.Struct, frozen=True, array_like=True):
    """Target members of the change in progress."""

    index: int
    """Index of the command that requested the change."""
    voters: tuple[MemberId, ...]
    learners: tuple[MemberId, ...]
    infos: tuple[MemberInfo, ...]
    """Information about all target members."""
    learners_before: tuple[MemberId, ...] = ()
    """Learners before the change. They stay learners if the change is abandoned."""
    needs_hand_over: bool = False
    is_reconfig: bool = False
    """`needs_hand_over` and `is_reconfig` are copies of the fields of `MembersChange`."""

    def is_met_by(self, configuration: Configuration) -> bool:
        """Return whether the change is complete: `configuration` is not joint, and has the target members."""
        addresses = {info.member: info.address for info in configuration.infos}
        # A `reconfig` does not wait for new voters to start, so they may still be learners that await their votes.
        awaiting = [info.member for info in configuration.infos if info.awaits_vote and info.member in self.voters]
        goal = self.without_votes_for(awaiting) if self.is_reconfig else self
        return (
            (configuration.voters, configuration.learners) == (goal.voters, goal.learners)
            and not configuration.is_joint
            and all(info.address in ("", addresses.get(info.member)) for info in self.infos)
        )

    def without_votes_for(self, absent: Collection[MemberId]) -> TargetMembers:
        """Return this target with the voters in `absent` as learners that await their votes."""
        return replace(
            self,
            voters=tuple(member for member in self.voters if member not in absent),
            learners=tuple(sorted({*self.learners, *absent})),
            infos=tuple(replace(info, awaits_vote=True) if info.member in absent else info for info in self.infos),
        )

    def new_members(self, configuration: Configuration) -> list[MemberId]:
        """Return the members that have no vote yet and are to get one."""
        return [member for member in self.voters if not configuration.has_vote(member)]


_encode = msgspec.msgpack.Encoder().encode
_decode_members = msgspec.msgpack.Decoder(tuple[Membership, list[list[Any]], TargetMembers | None, str, Index]).decode


def encode_members(members: Members) -> bytes:
    """Encode the complete `Members`, for snapshots and digests."""
    announced = [(member, *addresses) for member, addresses in sorted(members.announced.items())]
    return _encode((members.membership, announced, members.target, members.failure, members.version))


def decode_members(data: bytes) -> Members:
    """Decode `Members`. Raises `msgspec.MsgspecError`."""
    membership, announced, target, failure, version = _decode_members(data)
    known = {MemberId(member): Addresses(*addresses) for member, *addresses in announced}
    return Members(membership, known, target, failure, version)


@dataclass(slots=True)
class Members:
    """Replicated state of the membership."""

    membership: Membership = UNKNOWN_MEMBERSHIP
    """Newest applied configuration."""

    announced: dict[MemberId, Addresses] = field(default_factory=dict)
    """Addresses that the current members announced when they started."""

    target: TargetMembers | None = None
    """Target of the change in progress, or None."""

    failure: str = ""
    """Why the last change was abandoned; empty if it succeeded, or if another change was requested since."""

    version: Index = UNKNOWN_MEMBERSHIP.index
    """Version that clients see and give in a conditional change: the index of the newest configuration that matters to
    them. The leader also writes configurations of its own, with a directory id or an awaited vote. These must not make
    a conditional change fail."""

    @property
    def visible_membership(self) -> Membership:
        """Newest applied configuration, with `version` in place of its index."""
        return Membership(self.version, self.membership.configuration)

    def apply_configuration(self, membership: Membership) -> None:
        """Apply a configuration from the log: update `version`, forget removed members, and end a completed change."""
        assert membership.index > self.membership.index, "configurations are applied in the order of the log"
        old_text = requested_text(self.visible_membership, self.announced)
        self.membership = membership
        if self.target is not None or requested_text(self.visible_membership, self.announced) != old_text:
            self.version = membership.index

        configuration = membership.configuration
        members = configuration.members
        for member in [member for member in self.announced if member not in members]:
            del self.announced[member]

        if self.target is not None and self.target.is_met_by(configuration):
            self.target = None

    def knows(self, member: int) -> bool:
        """Return whether the commands of this sender are applied: it is a current member or `CLUSTER_SENDER`, or no
        configuration has been applied yet."""
        return (
            member == CLUSTER_SENDER
            or self.membership == UNKNOWN_MEMBERSHIP
            or member in self.membership.configuration.members
        )

    def leaves_at(self, member: int) -> int:
        """Return the index of the change in progress if it removes this member; otherwise 0."""
        target = self.target
        if target is None or member in target.voters or member in target.learners:
            return 0
        return target.index

    def may_be_removed(self, member: int) -> bool:
        """Return whether the change in progress removes this member, or would remove it if the change is given up."""
        target = self.target
        if target is None:
            return False
        is_new = member in target.new_members(self.membership.configuration) and member not in target.learners_before
        return is_new or bool(self.leaves_at(member))

    def request_change(self, change: MembersChange, index: int) -> Code | MembersRefusal | None:
        """Start the change that the command at `index` requests. Return the error if the change is refused, or None."""
        current = self.membership.configuration
        if self.membership == UNKNOWN_MEMBERSHIP:
            return MembersRefusal(Code.RECONFIG_IN_PROGRESS, "the cluster has just started: try again in a second")
        if self.target is not None:
            return MembersRefusal(Code.RECONFIG_IN_PROGRESS, f"one change at a time, and {self.describe_change()}")
        if change.version not in (-1, self.version):
            return Code.BAD_VERSION
        refusal = _find_problem(change, current)
        if refusal:
            return MembersRefusal(Code.BAD_ARGUMENTS, refusal)

        # Compute the target members. A complete list (`is_whole`) starts by removing all current members.
        joining = {server.member: server for server in change.joining}
        removed = {member for member in current.members if change.is_whole or member in change.leaving}
        learners = {member for member in current.learners if member not in removed}
        voters = {member for member in current.voters if member not in removed}
        for server in change.joining:
            if server.is_learner:
                learners.add(server.member)
                voters.discard(server.member)
            else:
                voters.add(server.member)
                learners.discard(server.member)

        if not voters:
            return MembersRefusal(
                Code.BAD_ARGUMENTS, "this would leave no voter, and the cluster could not commit anything"
            )
        if refusal := _find_single_voter_problem(current, voters, learners):
            return MembersRefusal(Code.BAD_ARGUMENTS, refusal)
        if len(voters | learners) > MAX_MEMBERS:
            return MembersRefusal(Code.BAD_ARGUMENTS, f"more than {MAX_MEMBERS} members")

        current_infos = {info.member: info for info in current.infos}
        infos = [
            _build_info(member, joining.get(member), current_infos.get(member)) for member in sorted(voters | learners)
        ]
        goal = tuple(sorted(voters)), tuple(sorted(learners)), tuple(infos)
        self._set_target(TargetMembers(index, *goal, current.learners, change.needs_hand_over, change.is_reconfig))
        self.failure = ""
        return None

    def give_up(self, index: int, reason: str) -> None:
        """Revert the change that was requested at `index`, because the leader could not complete it.

        Two successive leaders may both give up a change, so the target may already be the reverted one.
        """
        target = self.target
        current = self.membership.configuration

        if target is None or target.index != index or current.is_joint:
            return

        # Keep the current voters, and remove the learners that were added only to become voters.
        learners = [member for member in current.learners if member in (*target.learners_before, *target.learners)]
        members = {*current.voters, *learners}
        infos = tuple([info for info in current.infos if info.member in members])
        self._set_target(TargetMembers(index, current.voters, tuple(learners), infos))
        self.failure = reason

    def describe_change(self) -> str:
        """Return a description of the change in progress for messages, or "" if no change is in progress."""
        target = self.target
        current = self.membership.configuration

        if target is None:
            return ""
        new_members = target.new_members(current)
        new_learners = [member for member in target.learners if member not in current.members]
        staying = {*target.voters, *target.learners}
        leaving = [member for member in current.members if member not in staying]

        parts = []
        if new_members:
            parts.append(f"adding {_format_members(new_members)}")
        if new_learners:
            parts.append(f"adding as learner {_format_members(new_learners)}")
        if leaving:
            parts.append(f"removing {_format_members(leaving)}")
        return " and ".join(parts) if parts else "changing addresses or roles of members"

    def _set_target(self, target: TargetMembers) -> None:
        """Set the target, or clear it if it is already met. A `reconfig` stays pending, because it needs a new
        version."""
        assert target.voters, "without a voter the cluster could not commit anything"
        assert not set(target.voters) & set(target.learners), "a learner has no vote"
        is_done = target.is_met_by(self.membership.configuration) and not target.is_reconfig
        self.target = None if is_done else target


def _find_problem(change: MembersChange, current: Configuration) -> str:
    """Return why `change` is invalid for the configuration `current`, or "" if it is valid."""
    if len(change.joining) + len(change.leaving) > 2 * MAX_MEMBERS:
        return f"{len(change.joining)} members join and {len(change.leaving)} leave; the limit is {MAX_MEMBERS}"

    joining = [server.member for server in change.joining]
    for server in change.joining:
        if not 0 < server.member <= MAX_MEMBER_ID or joining.count(server.member) > 1:
            return f"member {server.member} joins: ids must be positive, unique, and at most {MAX_MEMBER_ID}"
        if not server.address and current.info_of(server.member) is None:
            return f"member {server.member} joins without an address"
        if server.member in change.leaving:
            return f"member {server.member} joins and leaves: remove it first, then add it"
        for info in current.infos:
            if server.address and info.address == server.address and info.member not in (*joining, *change.leaving):
                return f"{server.address} is the address of member {info.member}"

    for member in change.leaving:
        if member not in current.members and not change.is_reconfig:
            return f"member {member} does not exist; the members are {_format_members(current.members)}"
    return ""


def _find_single_voter_problem(current: Configuration, voters: set[MemberId], learners: set[MemberId]) -> str:
    """Return the refusal for a change that begins or ends with one voter, or "". A single server may change its
    addresses."""
    if len(current.voters) > 1:
        if len(voters) > 1:
            return ""
        problem = "a cluster keeps at least two voters: to make a single server of it"
    else:
        if voters | learners == set(current.voters):
            return ""
        problem = "a single server gets no other members: to make a cluster of it"
    return f"{problem}, stop it and run `coord restore DIRECTORY`"


def _build_info(member: MemberId, joining: Joining | None, known: MemberInfo | None) -> MemberInfo:
    """Return a member's `known` information, updated from `joining`. Only a `reconfig` has an election port, and only a
    `reconfig` replaces the client address."""
    info = known if known is not None else MemberInfo(member, "")
    if joining is None:
        return info
    info = replace(info, address=joining.address or info.address, awaits_vote=False)
    return replace(info, client=joining.client, election=joining.election) if joining.election else info


def _format_members(members: Iterable[MemberId]) -> str:
    return ", ".join(str(member) for member in members)
