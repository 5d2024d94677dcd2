"""The registrations of one replica, indexed so that an update or a change does not visit all of them. No I/O."""

from collections import OrderedDict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import count
from typing import Final

from coord_client.recipes.replicated._draft import Attempt
from coord_client.recipes.replicated._moment import Moment
from coord_client.recipes.replicated._registration import Registration

MAX_ENDED_KEYS: Final = 10_000
"""Number of ended registrations that a replica remembers, in about 2 MB. A program may use a new key for each task."""


class Registrations:
    """The blocks of `Replicated.register` that have not ended, and the keys of those that have."""

    def __init__(self) -> None:
        self.by_key: dict[str, Registration] = {}
        self._ended: OrderedDict[str, None] = OrderedDict()
        """The keys that a late write must not bring back as permanent records, the oldest first."""
        self._absent: set[str] = set()
        """The registered keys for which the replica shows no record."""
        self._clock = count()
        """Orders the calls to `add` and `collecting_ended_keys`."""
        self._added_at: dict[str, int] = {}
        self._collectors: dict[int, set[str]] = {}
        """The sets of `collecting_ended_keys`, by the `_clock` of their calls."""

    def add(self, key: str, registration: Registration, moment: Moment) -> None:
        self.by_key[key] = registration
        self._added_at[key] = next(self._clock)
        if key not in moment.records:
            self._absent.add(key)

    def remove(self, key: str, *, was_entered: bool) -> None:
        """Forget a registration. If its block was never entered, the waiting writes of its key become ordinary ones."""
        del self.by_key[key]
        self._absent.discard(key)
        added_at = self._added_at.pop(key)
        if not was_entered:
            return

        self._ended[key] = None
        self._ended.move_to_end(key)
        if len(self._ended) > MAX_ENDED_KEYS:
            self._ended.popitem(last=False)
        for called_at, ended_keys in self._collectors.items():
            if added_at < called_at:
                ended_keys.add(key)

    def find_revived_key(self, attempt: Attempt) -> str | None:
        """Return the key of an ended registration that `attempt` would create as a permanent record, or None."""
        for key, data in attempt.writes.items():
            is_created = data is not None and attempt.reads[key] is None
            if is_created and key not in self.by_key and key in self._ended:
                return key
        return None

    @contextmanager
    def collecting_ended_keys(self) -> Iterator[set[str]]:
        """Yield a set that receives the key of each registration that is open now, when its block ends."""
        called_at = next(self._clock)
        self._collectors[called_at] = set()
        try:
            yield self._collectors[called_at]
        finally:
            del self._collectors[called_at]

    def on_changed(self, keys: Iterable[str], moment: Moment) -> None:
        """Follow a change of these records, which `moment` shows."""
        for key in keys:
            if key in self.by_key:
                self.by_key[key].on_seen(moment.data_of(key))
                if key in moment.records:
                    self._absent.discard(key)
                else:
                    self._absent.add(key)

    def find_awaited(self) -> list[Registration]:
        """Return the registrations whose records are absent, but are about to come back."""
        return [self.by_key[key] for key in sorted(self._absent) if self.by_key[key].is_expected]
