"""`Blocks`: the grants whose blocks enclose some code, and a check of all of them in constant time."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from math import inf
from typing import Final

from coord_client._grants.grant import GrantState
from coord_client._grants.life_cycle import Reading

_TimeLimits = dict[Callable[[], float], float]
"""The earliest time limit on each clock. Grants of different event loops have different clocks."""


class Blocks(tuple[GrantState, ...]):
    """The grants of the blocks around some code, the outermost first. Any thread may use it."""

    _latest: tuple[Reading, _TimeLimits] | None = None
    """The latest search that has found all blocks undisturbed."""

    def are_undisturbed(self) -> bool:
        """Return whether each block is open, and has neither lost its grant nor been cancelled by a stop.

        Each write asks this several times. The answer is kept until a grant changes or reaches a time limit, because a
        search of 1,000 grants made a write ten times as expensive.
        """
        if not self:
            return True
        if self._latest is not None:
            reading, limits = self._latest
            if not reading.is_outdated and _are_ahead(limits):
                return True

        reading = Reading()
        limits = {}
        for grant in self:
            life = grant.life
            life.add_reading(reading)
            limits[grant.now] = min(limits.get(grant.now, inf), life.lost_at)
            if not grant.callers_in_block or life.is_cancelled_by_stop or grant.has_ended:
                return False
        self._latest = (reading, limits)
        return True

    def without(self, grants: Collection[GrantState]) -> Blocks:
        if not grants:
            return self
        return Blocks([grant for grant in self if grant not in grants])


NO_BLOCKS: Final = Blocks()


def merge_blocks(callers: Iterable[Blocks]) -> Blocks:
    """Return the blocks of a write that several callers share."""
    distinct = list({id(blocks): blocks for blocks in callers if blocks}.values())
    if len(distinct) == 1:
        return distinct[0]  # with its latest search
    return Blocks([grant for blocks in distinct for grant in blocks])


def _are_ahead(limits: _TimeLimits) -> bool:
    return all(now() < limit for now, limit in limits.items())
