"""Checks the chain after each turn (van Renesse and Schneider, section 3.1).

update propagation    a member has all updates of its successor, in the same order
in-process requests   a member keeps each update that its successor lacks
one history           two members never apply different updates with the same number
"""

from coord.chain.member import ChainMember, Phase
from coord.replica.chained.chained import Chained
from coord.sim.verdict import Violation


class ChainOrder:
    def __init__(self) -> None:
        self._members: dict[int, ChainMember] = {}

    def check(self, chained: Chained) -> None:
        """Compare a member with its neighbours in the same version."""
        member = chained.member
        self._members[member.me.member] = member
        if member.phase is not Phase.SERVING:
            return
        position = member.order.index(member.me)
        for before, after in ((position - 1, position), (position, position + 1)):
            if 0 <= before < after < len(member.order):
                self._compare(*(self._members.get(member.order[at].member) for at in (before, after)))

    def _compare(self, first: ChainMember | None, second: ChainMember | None) -> None:
        if first is None or second is None or first.version != second.version:
            return
        if first.phase is not Phase.SERVING or second.phase is not Phase.SERVING:
            return
        if second.received > first.received or second.applied > first.received:
            raise Violation(
                "update propagation",
                f"member {second.me.member} has updates up to {second.received},"
                f" its predecessor {first.me.member} up to {first.received}",
            )
        if first.applied > second.received:
            raise Violation(
                "in-process requests",
                f"member {first.me.member} has dropped updates up to {first.applied},"
                f" its successor {second.me.member} has them up to {second.received}",
            )
        known = {update.number: update for update in first.updates}
        for update in second.updates:
            if update.number > first.applied and known.get(update.number) != update:
                raise Violation("one history", f"members {first.me.member} and {second.me.member} at {update.number}")
