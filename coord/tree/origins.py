"""Origin of commands, and the last applied command of each member, so that a command that is sent again is applied
once."""

from dataclasses import dataclass
from typing import Final, NamedTuple

from coord.raft.types import MemberId

CLUSTER_SENDER: Final = MemberId(0)
"""Sender of the command that a leader proposes in the name of the whole cluster (`commands.init_cluster`). No member
has this id."""


class Origin(NamedTuple):
    """The server that received a command from its client: a member, during the lifetime of one process."""

    member: MemberId
    incarnation: int


@dataclass(slots=True)
class LastApplied:
    """The last applied command of a member."""

    incarnation: int
    last_seq: int
