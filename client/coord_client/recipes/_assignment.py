"""Decide which worker gets which partition. No I/O.

This is a minimum-cost flow problem. Each partition begins at its old worker, or else at any worker that lists it. Then
partitions are passed from a largest share to a smaller share. That may take a route through several workers: A gives a
partition to B, and B gives another partition to C, which does not list the first partition.

The cost of a route is the number of partitions that it takes from their old workers, minus the number that it returns.
Only cheapest routes are used, so at each step, no assignment with the same sizes of shares moves fewer partitions
(successive shortest paths; Ahuja, Magnanti and Orlin, "Network Flows", §9.7).

A set of partitions is an int with one bit for each partition, so that a step handles all partitions at once.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import NamedTuple


@dataclass(slots=True, eq=False)
class _Worker:
    listed: int
    """Partitions of the worker's list."""
    old: int
    """Listed partitions that the worker had in the old assignment."""
    share: int
    """Partitions that the worker has now."""
    size: int = 0
    """Number of partitions in `share`."""


class _Route(NamedTuple):
    """End of a cheapest route to a worker."""

    cost: int
    partitions: int
    """Partitions that the worker can receive at this cost; 0 if the route begins at this worker."""


def assign(lists: Mapping[str, Sequence[str]], old: Mapping[str, Sequence[str]]) -> dict[str, list[str]]:
    """Give each partition to one worker that lists it. `lists`, `old` and the result map workers to partitions.

    The shares are as even as the lists allow. Among such assignments, the result moves the fewest partitions of `old`.

    >>> assign({"a": ["x", "y", "z"], "b": ["x", "y"], "c": ["x"]}, {"a": ["y", "z"], "b": ["x"]})
    {'a': ['z'], 'b': ['y'], 'c': ['x']}
    """
    # Number the partitions. Most workers have the same list, which is converted only once.
    distinct_lists = dict.fromkeys(map(tuple, lists.values()))
    partitions = list(dict.fromkeys(chain.from_iterable(distinct_lists)))
    numbers = {partition: number for number, partition in enumerate(partitions)}
    bits_by_list = {names: _build_bit_set(names, numbers) for names in distinct_lists}

    # Each worker keeps those of its old partitions that it still lists.
    unassigned = (1 << len(partitions)) - 1
    workers = {}
    for name, worker_list in lists.items():
        listed = bits_by_list[tuple(worker_list)]
        previously_owned = _build_bit_set(old.get(name, ()), numbers)
        kept = previously_owned & listed & unassigned
        workers[name] = _Worker(listed, old=kept, share=kept)
        unassigned &= ~kept

    # Each remaining partition goes to the first worker that lists it.
    for worker in workers.values():
        worker.share |= worker.listed & unassigned
        worker.size = worker.share.bit_count()
        unassigned &= ~worker.listed

    _balance(list(workers.values()))

    assignment = {}
    for name, worker in workers.items():
        assignment[name] = [partitions[number] for number in _list_set_bits(worker.share)]
    return assignment


def _balance(workers: list[_Worker]) -> None:
    """Pass partitions on, until no route makes the shares more even, or keeps them as even with fewer moves."""
    while workers:
        max_size = max(worker.size for worker in workers)
        sources = [worker for worker in workers if worker.size == max_size]
        routes = _find_cheapest_routes(sources, workers)
        target = _choose_target(routes)

        gap = max_size - target.size
        makes_shares_more_even = gap > 1
        saves_moves = gap == 1 and routes[target].cost < 0
        if makes_shares_more_even or saves_moves:
            _pass_on(routes, target, max(1, gap // 2))
        else:  # these shares are final: the other workers list none of their partitions, and have no larger shares
            workers = [worker for worker in workers if worker not in routes]


def _choose_target(routes: Mapping[_Worker, _Route]) -> _Worker:
    """Return the reachable worker with the smallest share. Among equal shares, the cheapest route wins."""
    return min(routes, key=lambda worker: (worker.size, routes[worker].cost))


def _find_cheapest_routes(sources: Sequence[_Worker], workers: Sequence[_Worker]) -> dict[_Worker, _Route]:
    """Return a cheapest route to each worker that can be reached from one of the `sources` (Bellman-Ford)."""
    routes = dict.fromkeys(sources, _Route(cost=0, partitions=0))
    improved = routes.copy()
    while improved:
        offers = _collect_offers(improved)
        improved = {}
        for offer_cost, offered in offers.items():
            for taker in workers:
                acceptable = offered & taker.listed
                if not acceptable:
                    continue

                returned = acceptable & taker.old  # returning a partition to its old worker undoes a move
                cost = offer_cost - 1 if returned else offer_cost
                if taker not in routes or cost < routes[taker].cost:
                    route = _Route(cost, returned or acceptable)
                    routes[taker] = route
                    improved[taker] = route
    return routes


def _collect_offers(routes: Mapping[_Worker, _Route]) -> dict[int, int]:
    """Return the partitions that the workers at the ends of `routes` can pass on, grouped by the resulting cost."""
    offers = defaultdict[int, int](int)
    for giver, route in routes.items():
        kept = giver.share & giver.old
        received = giver.share ^ kept
        offers[route.cost] |= received
        offers[route.cost + 1] |= kept  # taking a partition from its old worker is one more move
    return offers


def _pass_on(routes: Mapping[_Worker, _Route], target: _Worker, count: int) -> None:
    """Move up to `count` partitions over each step of the route to `target`."""
    # Walk back from the target to the source. The narrowest step limits the count.
    steps = []
    taker = target
    while routes[taker].partitions:
        receivable = routes[taker].partitions
        giver = _find_giver(routes, receivable)
        movable = receivable & giver.share
        steps.append((giver, taker, movable))
        count = min(count, movable.bit_count())
        taker = giver

    for giver, taker, movable in steps:
        moved = _keep_highest_bits(movable, count)
        giver.share ^= moved
        giver.size -= count
        taker.share |= moved
        taker.size += count


def _find_giver(workers: Iterable[_Worker], partitions: int) -> _Worker:
    """Return the first worker that has any of the `partitions`."""
    for worker in workers:
        if worker.share & partitions:
            return worker
    raise AssertionError("each partition on a route belongs to a reachable worker")


def _keep_highest_bits(bits: int, count: int) -> int:
    """Return only the `count` highest bits that are set."""
    rest = bits
    for _ in range(count):
        rest ^= 1 << (rest.bit_length() - 1)
    return bits ^ rest


def _build_bit_set(partitions: Iterable[str], numbers: Mapping[str, int]) -> int:
    """Return the set of those `partitions` that have a number."""
    bits = bytearray(len(numbers) // 8 + 1)
    for partition in partitions:
        number = numbers.get(partition)
        if number is not None:
            bits[number // 8] |= 1 << (number % 8)
    return int.from_bytes(bits, "little")


def _list_set_bits(bits: int) -> list[int]:
    """Return the numbers of the bits that are set, in ascending order."""
    numbers = []
    while bits:
        highest = bits.bit_length() - 1
        numbers.append(highest)
        bits ^= 1 << highest
    return numbers[::-1]
