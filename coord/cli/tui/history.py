"""Follows the servers' history of changes, for the events about holders and the times since which they hold.

The changes of all ephemeral znodes are read in slices, from the newest to the oldest. A change alone does not say
whether its contender has held the lock or has only waited, so each changed lock is then asked for its holders.

The follower also reads what the list of leases lacks: the state of queues and other recipes, and the quotas.

Each update has a limited time, and the next update continues its work. Only routine hand-overs have a limit in number,
so they hide no loss. Each part of the past that is left out becomes an event of the kind `GAP`.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from heapq import nlargest
from itertools import chain, zip_longest
from typing import Final

import trio

from coord.admin import DeletionReason, HoldingKind, Tenure
from coord.admin.history.holders import Place, is_loss, places_of
from coord.admin.history.pages import Bound, HistoryReader, Selection
from coord.admin.history.tenures import Lifetimes, tenure_of
from coord.admin.quotas import read_quotas
from coord.admin.recognition import Container, Recipe, Rule, is_permit
from coord.cli.common.chroot import within_chroot
from coord.cli.common.znode_documents import ms_of
from coord.cli.tui.events import KEPT, Events, gap_event, tenure_events
from coord.cli.tui.holdings import WITH_QUEUE, WITH_SUMMARY, Holding, Summary
from coord.cli.tui.inspection import read_holders, read_summary
from coord.cli.tui.model import HIDDEN, NO_HISTORY, NOT_LOADED, ClusterView
from coord_client import Client
from coord_protocol.errors import CoordError, NoAuth
from coord_protocol.extensions import HistoryScope
from coord_protocol.paths import split

SLICE: Final = 5000  # transactions in one query
LOOK_BACK: Final = 1_000_000  # transactions; a few minutes of reading if they all concern locks
MAX_HAND_OVERS: Final = 2500  # since the previous update, or before the first update; the newest are read
MAX_CHANGED_LOCKS: Final = 1000  # that wait for their query without a loss; a backlog of about a minute
MAX_IDLE_RECIPES: Final = 200
QUERY_TIMEOUT: Final = 5.0  # seconds

_EPHEMERALS: Final = Selection("/", HistoryScope.SUBTREE, only_ephemeral=True, max_data_bytes=1024)
_ONLY_LOSSES: Final = "of the earlier events about holders, only losses are listed"


@dataclass(slots=True)
class _Unread:
    """Transactions after `oldest`, up to the zxid `newest`. They are no later than the time `until_ms`."""

    oldest: int
    newest: int
    until_ms: int
    hand_overs: int = 0
    """Number of routine hand-overs in the slices that have been read."""
    only_losses: bool = False
    """Whether a limit was reached, so that the older hand-overs of this range are left out."""


@dataclass(slots=True)
class _Changed:
    """A recipe whose holders after the zxid `since` must be read."""

    since: int
    lost: list[Place] = field(default_factory=list)
    """Contenders that have not left by their own will."""


class HistoryFollower:
    """The part of the history of one cluster that `coord top` has read."""

    def __init__(self) -> None:
        self._zxid = 0
        """The cluster's zxid at the previous update."""
        self._unread: list[_Unread] = []
        """Ranges that are not read yet, the oldest first."""
        self._changed: dict[Recipe, _Changed] = {}
        self._events = Events()
        self._losses: dict[tuple[int, str], Tenure] = {}
        self._held_since: dict[str, int | None] = {}
        self._summaries: dict[Recipe, Summary] = {}
        """Summaries of the recipes that have had a holder, the oldest summary first."""
        self._full_quotas: list[Holding] = []
        self._problem = ""
        self._client: Client | None = None
        """Client of the previous update."""
        self.is_filtered = False
        """Whether ACLs have hidden a change."""

    def added_to(self, model: ClusterView) -> ClusterView:
        """Return the model with the events, the times and the summaries."""
        holdings = {holding.id: holding for holding in model.holdings}
        for (path, kind), summary in self._summaries.items():
            if summary.text and holdings.setdefault(path, Holding(path, kind)).kind is kind:
                holdings[path] = holdings[path]._replace(summary=summary)
        unread_ms = [each.until_ms for each in self._unread]
        unread_ms += [_end_ms(tenure_of(place)) for changed in self._changed.values() for place in changed.lost]
        gaps = [gap_event(max(unread_ms), "earlier changes are not read yet")] if unread_ms else []
        return replace(
            model,
            holdings=[*holdings.values(), *self._full_quotas],
            events=sorted({*model.events, *self._events.newest(), *tenure_events(self._losses.values()), *gaps}),
            losses=[self._losses[key] for key in sorted(self._losses, reverse=True)],
            held_since=dict(self._held_since),
            why_events_missing=self._problem or (HIDDEN if self.is_filtered else ""),
        )

    async def update(self, clients: Sequence[Client], model: ClusterView, seconds: float) -> None:
        """Read through the first of `clients` for about `seconds`. The first holdings of `model` are read first."""
        present = {holder.znode for holding in model.holdings for holder in holding.holders}
        self._held_since = {znode: ms for znode, ms in self._held_since.items() if znode in present}
        if not clients:
            self._problem = "no server can read the history"
            return
        if self.is_filtered and clients[0] is not self._client:
            self._zxid, self._unread, self.is_filtered = 0, [], False  # the new client may be an operator
        client = self._client = clients[0]
        problem = ""
        for what, read, share in (
            ("the quotas", self._read_quotas, 0.0),
            ("the history", self._read_changes, 0.4),
            ("the history", self._read_locks, 0.3),
            ("the state of the recipes", self._read_summaries, 0.3),
        ):
            try:
                await read(client, model, trio.current_time() + share * seconds)
            except NoAuth:
                self._unread, self.is_filtered = [], True
            except (CoordError, trio.TooSlowError) as error:
                problem = problem or f"cannot read {what}: {str(error) or 'no answer'}"
        self._problem = problem

    async def _read_quotas(self, client: Client, model: ClusterView, _deadline: float) -> None:
        with trio.fail_after(QUERY_TIMEOUT):
            found = await read_quotas(client)
        self._full_quotas = [
            Holding(path, HoldingKind.ZNODE, summary=Summary(str(use.fullest)), quota=use)
            for use in found.quotas
            if use.is_nearly_full
            for path in within_chroot([use.path], model.chroot) or ["/"]  # a quota above the chroot limits all of it
        ]

    async def _read_changes(self, client: Client, model: ClusterView, deadline: float) -> None:
        reader = HistoryReader(client)
        with trio.fail_after(QUERY_TIMEOUT):
            present = await reader.present("/")
        if present > self._zxid:
            self._unread.append(_Unread(self._zxid, present, model.wall_ms))
            self._zxid = present
        while self._unread:
            unread = self._unread[-1]
            if unread.newest < present - LOOK_BACK:
                self._events.add(gap_event(unread.until_ms, NOT_LOADED))
                self._unread.clear()
            else:
                await self._read_slice(reader, unread)
            if trio.current_time() >= deadline:
                return

    async def _read_slice(self, reader: HistoryReader, unread: _Unread) -> None:
        lifetimes, since = Lifetimes(), max(unread.oldest, unread.newest - SLICE)
        with trio.move_on_after(QUERY_TIMEOUT) as scope:
            gap, is_filtered = await reader.read(_EPHEMERALS, lifetimes.add, newest=unread.newest, since=Bound(since))
        for place in sorted(places_of(lifetimes.values(), ()), key=_newest_zxid, reverse=True):
            self._note(place, unread)
        unread.newest = since
        if since == unread.oldest:
            self._unread.pop()
        if scope.cancelled_caught:
            self._events.add(gap_event(unread.until_ms, NOT_LOADED))
            return
        self.is_filtered |= is_filtered
        if gap is not None:
            self._events.add(gap_event(ms_of(gap.time), NO_HISTORY))
            self._unread.clear()

    def _note(self, place: Place, unread: _Unread) -> None:
        """Add the events of a changed znode, or else plan the query for the holders of its recipe."""
        lifetime, recipe, tenure = place.lifetime, place.role.recipe, tenure_of(place)
        parent, name = split(lifetime.path)
        if recipe.kind in WITH_SUMMARY and len(self._summaries) < MAX_IDLE_RECIPES:
            self._summaries.setdefault(recipe, Summary())
        change = lifetime.deletion or lifetime.creation
        if change is None or place.role.rule in (Rule.WAITS, Rule.AUXILIARY):
            return
        unread.until_ms = min(unread.until_ms, ms_of(change.time))
        recipe = Recipe(parent, HoldingKind.SEMAPHORE) if is_permit(name) else recipe
        is_plain = place.kind in (HoldingKind.ITEM, HoldingKind.ZNODE) and recipe.kind not in WITH_QUEUE
        if is_plain and tenure.reason in (None, DeletionReason.RELEASED):
            return  # sessions create and delete such znodes all the time
        if not is_loss(tenure):
            self._count_hand_over(unread)
            if unread.only_losses:
                return
        if recipe.kind not in WITH_QUEUE:
            self._add([tenure._replace(since=None) if is_plain and not is_loss(tenure) else tenure])
            return
        since = (lifetime.creation or change).zxid - 1
        changed = self._changed.setdefault(recipe, _Changed(since))
        changed.since = min(changed.since, since)
        changed.lost += [place] if is_loss(tenure) else []

    def _count_hand_over(self, unread: _Unread) -> None:
        """Count a routine hand-over. The first hand-over that exceeds a limit is reported as a gap."""
        unread.hand_overs += 1
        exceeds_limit = unread.hand_overs > MAX_HAND_OVERS or len(self._changed) >= MAX_CHANGED_LOCKS
        if exceeds_limit and not unread.only_losses:
            unread.only_losses = True
            self._events.add(gap_event(unread.until_ms, _ONLY_LOSSES))

    def _add(self, tenures: Iterable[Tenure]) -> None:
        for tenure in tenures:
            self._held_since[tenure.znode] = None if tenure.since is None else ms_of(tenure.since)
            if is_loss(tenure):
                self._losses[tenure.token, tenure.znode] = tenure
            else:
                self._events.add(*tenure_events([tenure]))
        if len(self._losses) > 2 * KEPT:
            *kept, dropped = nlargest(KEPT + 1, self._losses.items(), key=lambda item: _end_ms(item[1]))
            self._losses = dict(kept)
            self._events.add(gap_event(_end_ms(dropped[1]), NOT_LOADED))

    async def _read_locks(self, client: Client, model: ClusterView, deadline: float) -> None:
        """Read the holders of the locks with a loss, of the other changed locks, and of locks that have not changed."""
        for recipe in sorted(self._changed, key=lambda recipe: not self._changed[recipe].lost):
            await self._read_holders(client, recipe, self._changed[recipe], model.wall_ms)
            del self._changed[recipe]
            if trio.current_time() >= deadline:
                return
        for path, kind, holders, *_ in model.holdings:
            if kind in WITH_QUEUE and any(each.znode not in self._held_since for each in holders):
                await self._read_holders(client, Recipe(path, kind), _Changed(self._zxid), model.wall_ms)
                for holder in holders:
                    self._held_since.setdefault(holder.znode, None)
                if trio.current_time() >= deadline:
                    return

    async def _read_holders(self, client: Client, recipe: Recipe, changed: _Changed, now_ms: int) -> None:
        # A znode that is only named like a permit is not among the holders of its parent.
        self._add(tenure_of(place) for place in changed.lost if not place.may_have_waited)
        with trio.move_on_after(QUERY_TIMEOUT), suppress(NoAuth):
            found = await read_holders(client, recipe, changed.since)
            self.is_filtered |= found.is_filtered
            if found.gap is not None:
                self._events.add(gap_event(ms_of(found.gap.time), NO_HISTORY))
            self._add(found.items)
            return
        self._events.add(gap_event(now_ms, f"the holders of {recipe.path} could not be read"))
        for event in tenure_events(tenure_of(place) for place in changed.lost if place.may_have_waited):
            self._events.add(event._replace(text=f"{event.text}, or its place in the queue"))

    async def _read_summaries(self, client: Client, model: ClusterView, deadline: float) -> None:
        held = {Recipe(each.path, each.kind): len(each.holders) for each in model.holdings if each.kind in WITH_SUMMARY}
        # The servers name the queues that have items, also those that no consumer has ever used.
        named = within_chroot({path for status in model.statuses for path in status.queues}, model.chroot)
        found = held.keys() | {Recipe(path, Container.QUEUE) for path in named}
        new = sorted(found - self._summaries.keys())
        for recipe in filter(
            None, chain(*zip_longest(new, list(self._summaries)))
        ):  # in turns, so that neither starves
            summary = Summary()
            with trio.fail_after(QUERY_TIMEOUT), suppress(NoAuth):
                summary = await read_summary(client, recipe, held.get(recipe, 0), model.wall_ms)
            self._summaries.pop(recipe, None)
            is_needed = recipe in held or summary.dead_letters or summary.oldest_due_age
            if summary.text and (is_needed or len(self._summaries) < MAX_IDLE_RECIPES):
                self._summaries[recipe] = summary
            if trio.current_time() >= deadline:
                return


def _newest_zxid(place: Place) -> int:
    return place.lifetime.deletion.zxid if place.lifetime.deletion else place.lifetime.token


def _end_ms(tenure: Tenure) -> int:
    return 0 if tenure.until is None else ms_of(tenure.until)
