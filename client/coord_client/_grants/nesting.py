"""`Nesting`: the grants whose blocks enclose some code, and checks of all of them in constant time."""

from collections.abc import Iterable, Sequence
from functools import cached_property
from math import inf
from typing import Final, NamedTuple

from coord_client._grants.grant import GrantState
from coord_client._grants.life_cycle import Reading
from coord_client._runtime.clock import Clock


class _Summary(NamedTuple):
    """The result of a search that has found all blocks of a nesting undisturbed."""

    reading: Reading
    limits: dict[Clock, float]
    """The earliest time limit of each client's grants."""
    has_stop: bool
    """Whether one of the grants is in a grace period."""
    outer: _Summary | None
    """The summary that this one extends. It must stay alive to pass on changes."""

    def is_current(self) -> bool:
        return not self.reading.is_outdated and all(clock.now() < limit for clock, limit in self.limits.items())


class Nesting(tuple[GrantState, ...]):
    """The grants of the blocks around some code, the outermost first. Any thread may use it."""

    _outer: Nesting | None = None
    """The nesting that `inside` has extended."""
    _latest: _Summary | None = None

    def inside(self, grants: Sequence[GrantState]) -> Nesting:
        """Return the nesting of code in the blocks of further grants."""
        nesting = Nesting(self + tuple(grants))
        nesting._outer = self
        return nesting

    def without(self, grants: Sequence[GrantState]) -> Nesting:
        if self._outer is not None and self[len(self._outer) :] == tuple(grants):
            return self._outer
        left = set(grants)
        return Nesting([grant for grant in self if grant not in left]) if left else self

    def beyond(self, outer: Nesting) -> Sequence[GrantState]:
        """Return the grants that are not in `outer`."""
        return self[len(outer) :] if self._outer is outer else self.without(outer)

    @cached_property
    def lock_paths(self) -> frozenset[str | None]:
        return frozenset(grant.work.lock_path for grant in self)

    def are_undisturbed(self) -> bool:
        """Return whether each block is open, and has neither lost its grant nor been cancelled by a stop."""
        return not self or self._summarize() is not None

    def are_held(self, clock: Clock | None = None) -> bool:
        """Return whether the blocks are undisturbed, and none is stopping. `clock`: and all belong to its client."""
        if not self:
            return True
        summary = self._summarize()
        return summary is not None and not summary.has_stop and (clock is None or summary.limits.keys() == {clock})

    def _summarize(self) -> _Summary | None:
        """Return None if a block is disturbed.

        Each write asks this several times. The answer is kept until a grant changes or reaches a time limit, because a
        search of 1,000 grants made a write ten times as expensive. An inner nesting searches only its own grants.
        """
        if self._latest is not None and self._latest.is_current():
            return self._latest

        reading = Reading()
        limits: dict[Clock, float] = {}
        has_stop = False
        unknown: Sequence[GrantState] = self
        outer = None
        if self._outer and (outer := self._outer._latest) is not None:
            reading.depend_on(outer.reading.dependents)
            if outer.is_current():
                limits, has_stop, unknown = outer.limits.copy(), outer.has_stop, self[len(self._outer) :]

        for grant in unknown:
            life = grant.life
            reading.depend_on(life.readings)
            limits[grant.clock] = min(limits.get(grant.clock, inf), life.lost_at)
            has_stop |= life.grace_ends_at != inf
            if not grant.work.callers_in_block or life.is_cancelled_by_stop or grant.has_ended:
                return None
        self._latest = summary = _Summary(reading, limits, has_stop, outer)
        return summary


NO_BLOCKS: Final = Nesting()


def merge_blocks(callers: Iterable[Nesting]) -> Nesting:
    """Return the blocks of a write that several callers share."""
    distinct = list({id(blocks): blocks for blocks in callers if blocks}.values())
    if len(distinct) == 1:
        return distinct[0]  # with its latest search
    return Nesting([grant for blocks in distinct for grant in blocks])
