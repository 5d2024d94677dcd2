"""Linearizability checker: finds an order of the operations that explains all answers (Herlihy & Wing 1990).

The search is the algorithm of Wing & Gong (1993) with Lowe's cache of visited states (2017), as in Knossos and
Porcupine. It walks along the calls and returns of the history. Each operation that was called before the first open
return can be the next one in the order. The search applies it to the model, removes it from the history, and starts
again at the beginning. It backtracks when it reaches the return of an operation that it could not place. Two paths that
have placed the same set of operations and reached the same model state have the same continuations, so only the first
is followed.

Linearizability is local: a history is linearizable if the history of each key is. Many short histories are cheap to
check.
"""

from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from math import inf
from typing import Protocol

State = Hashable

MAX_STEPS = 400_000
"""Number of steps after which the search is aborted, which takes some seconds. The problem is NP-complete: a history
with many lost replies could take forever."""


@dataclass(frozen=True, slots=True)
class Operation:
    """One call of one client, as the client saw it, in true time."""

    client: int
    invoked: float
    returned: float
    """`inf` if the answer was lost: the operation may have taken effect at any time after the call, or never."""

    call: tuple[Hashable, ...]
    result: tuple[Hashable, ...] | None
    """None if the answer was lost."""


class SequentialModel(Protocol):
    """Sequential specification of an object."""

    initial: State

    def apply(self, state: State, operation: Operation) -> State | None:
        """Return the state after `operation`, or None if the operation cannot have this result in `state`."""
        ...


class Undecided(Exception):
    """The search was aborted: the history is neither proven right nor wrong."""


class _Event:
    """Call or return in the doubly linked history. `partner` of a call is its return, or None if it was lost."""

    __slots__ = ("after", "before", "bit", "operation", "partner")

    def __init__(self, operation: Operation, bit: int, partner: _Event | None, is_call: bool) -> None:
        self.operation = operation
        self.bit = bit if is_call else 0
        self.partner = partner
        self.before: _Event | None = None
        self.after: _Event | None = None


def is_linearizable(history: Sequence[Operation], model: SequentialModel, max_steps: int = MAX_STEPS) -> bool:
    """Return whether the history of one key has an order that respects real time and the model.

    Raises `Undecided` after `max_steps`.
    """
    head, open_returns = _linked(history)
    state = model.initial
    placed = 0
    dead_ends: set[tuple[int, State]] = set()
    path: list[tuple[_Event, State]] = []
    event = head.after
    steps = 0
    while open_returns:
        steps += 1
        if steps > max_steps:
            raise Undecided
        if event is not None and event.bit:
            following = model.apply(state, event.operation)
            if following is not None and (placed | event.bit, following) not in dead_ends:
                dead_ends.add((placed | event.bit, following))
                path.append((event, state))
                state = following
                placed |= event.bit
                open_returns -= _cut_out(event)
                event = head.after
            else:
                event = event.after
            continue
        # Backtrack: this is the return of an operation that could not be placed, or the end of the list.
        if not path:
            return False
        last, state = path.pop()
        placed &= ~last.bit
        open_returns += _put_back(last)
        event = last.after
    return True


def _linked(history: Sequence[Operation]) -> tuple[_Event, int]:
    """Return the head of the linked history, and its number of returns. At equal times, calls come before returns."""
    moments: list[tuple[float, int, int, _Event]] = []
    returns = 0
    for number, operation in enumerate(history):
        assert operation.invoked <= operation.returned, "an answer comes after the question"
        response = None
        if operation.returned < inf:
            response = _Event(operation, 0, None, is_call=False)
            moments.append((operation.returned, 1, number, response))
            returns += 1
        moments.append((operation.invoked, 0, number, _Event(operation, 1 << number, response, is_call=True)))
    moments.sort(key=lambda moment: moment[:3])
    head = previous = _Event(_NOTHING, 0, None, is_call=False)
    for *_, event in moments:
        previous.after = event
        event.before = previous
        previous = event
    return head, returns


_NOTHING = Operation(0, 0.0, 0.0, (), ())


def _cut_out(call: _Event) -> int:
    """Remove a call and its return from the list. They keep their links for `_put_back`. Return the number of returns
    removed."""
    _unlink(call)
    if call.partner is None:
        return 0
    _unlink(call.partner)
    return 1


def _put_back(call: _Event) -> int:
    """Undo `_cut_out`. Must be called in the reverse order of the removals, as in Knuth's dancing links."""
    if call.partner is not None:
        _relink(call.partner)
    _relink(call)
    return 0 if call.partner is None else 1


def _unlink(event: _Event) -> None:
    assert event.before is not None, "the head is never taken out"
    event.before.after = event.after
    if event.after is not None:
        event.after.before = event.before


def _relink(event: _Event) -> None:
    assert event.before is not None, "the head was never taken out"
    event.before.after = event
    if event.after is not None:
        event.after.before = event
