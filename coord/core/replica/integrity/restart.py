"""Errors after which a server restarts itself."""

from coord.core.raft.types import Index, MemberId


class RestartNeeded(Exception):
    """The server must start again."""


class AddedAgain(RestartNeeded):
    """This member was removed and added again while it ran. The other members expect the sequence numbers of its
    commands to start at 1 again."""

    def __init__(self, member: MemberId) -> None:
        super().__init__(f"member {member} was removed and has been added again while it ran: it starts again")


class MemberDiverged(RestartNeeded):
    """The state of this member differs from the majority's state. This member's data must not be used any more."""

    def __init__(self, index: Index) -> None:
        super().__init__(
            f"the data of this member differs from the others' data at index {index}: it restores the data from them."
            " Check the memory of this machine"
        )
