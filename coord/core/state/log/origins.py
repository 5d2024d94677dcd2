"""The senders of commands. The state records each member's last applied command, so that a command that the member
sends again is applied only once."""

from dataclasses import dataclass
from typing import Final, NamedTuple

from coord.core.raft.types import MemberId

CLUSTER_SENDER: Final = MemberId(0)
"""Sender of the command that a leader proposes in the name of the whole cluster (`InitCluster`). No member
has this id."""


class Origin(NamedTuple):
    """The server that received a command from its client: a member, during the lifetime of one process."""

    member: MemberId
    incarnation: int


@dataclass(slots=True)
class LastApplied:
    """Identifies a member's last applied command: the incarnation of the process that sent it, and its sequence number
    in that incarnation."""

    incarnation: int
    last_seq: int
