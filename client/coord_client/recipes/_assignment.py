"""The partitioner's decision which worker gets which partition. No I/O.

This is a minimum-cost flow problem. Each partition begins at its old worker, or else at any worker that lists it. Then
partitions are passed from a largest share to a smaller share. That may take a route through several workers: A gives a
partition to B, and B gives another partition to C, which does not list the first partition.

The cost of a route is the number of partitions that it takes from their old workers, minus the number that it returns.
Only cheapest routes are used. So at each step, no assignment with the same sizes of shares moves fewer partitions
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
    """Give each partition to one worker that lists it. `lists`, `old` and the result have the partitions by worker.

    The shares are as even as the lists allow. Among such assignments, the result moves the fewest partitions of `old`.

    >>> assign({"a": ["x", "y", "z"], "b": ["x", "y"], "c": ["x"]}, {"a": ["y", "z"], "b": ["x"]})
    {'a': ['z'], 'b': ['y'], 'c': ['x']}
    """
    distinct = dict.fromkeys(map(tuple, lists.values()))
    partitions = list(dict.fromkeys(chain.from_iterable(distinct)))
    numbers = {partition: number for number, partition in enumerate(partitions)}
    bits = {listed: _bits(listed, numbers) for listed in distinct}
    free = (1 << len(partitions)) - 1
    workers = {}
    for name, its_list in lists.items():
        listed = bits[tuple(its_list)]
        kept = _bits(old.get(name, ()), numbers) & listed & free
        workers[name] = _Worker(listed, old=kept, share=kept)
        free &= ~kept
    for worker in workers.values():
        worker.share |= worker.listed & free
        worker.size = worker.share.bit_count()
        free &= ~worker.listed
    _balance(list(workers.values()))
    return {name: [partitions[number] for number in _numbers(worker.share)] for name, worker in workers.items()}


def _balance(workers: list[_Worker]) -> None:
    """Pass partitions on, until no route makes the shares more even, or keeps them as even with fewer moves."""
    while workers:
        largest = max(worker.size for worker in workers)
        routes = _cheapest_routes([worker for worker in workers if worker.size == largest], workers)
        size, cost, target = min(((each.size, route.cost, each) for each, route in routes.items()), key=lambda x: x[:2])
        if size < largest - 1 or (size < largest and cost < 0):
            _pass_on(routes, target, max(1, (largest - size) // 2))
        else:  # these shares are final: the other workers list none of their partitions, and have no larger shares
            workers = [worker for worker in workers if worker not in routes]


def _cheapest_routes(sources: Sequence[_Worker], workers: Sequence[_Worker]) -> dict[_Worker, _Route]:
    """Return a cheapest route to each worker that can be reached from one of the `sources` (Bellman-Ford)."""
    routes = changed = dict.fromkeys(sources, _Route(0, 0))
    while changed:
        offers = defaultdict[int, int](int)  # partitions by cost
        for giver, route in changed.items():
            kept = giver.share & giver.old
            offers[route.cost] |= giver.share ^ kept
            offers[route.cost + 1] |= kept
        changed = {}
        for cost, offered in offers.items():
            for taker in workers:
                if wanted := offered & taker.listed:
                    returned = wanted & taker.old
                    its_cost = cost - bool(returned)
                    if taker not in routes or its_cost < routes[taker].cost:
                        routes[taker] = changed[taker] = _Route(its_cost, returned or wanted)
    return routes


def _pass_on(routes: Mapping[_Worker, _Route], target: _Worker, count: int) -> None:
    """Move up to `count` partitions over each step of the route to `target`."""
    steps, taker = [], target
    while partitions := routes[taker].partitions:
        giver = next(worker for worker in routes if worker.share & partitions)
        partitions &= giver.share
        steps.append((giver, taker, partitions))
        count, taker = min(count, partitions.bit_count()), giver
    for giver, taker, partitions in steps:
        moved = _highest(partitions, count)
        giver.share, giver.size = giver.share ^ moved, giver.size - count
        taker.share, taker.size = taker.share | moved, taker.size + count


def _highest(bits: int, count: int) -> int:
    """Return only the `count` highest bits that are set."""
    rest = bits
    for _ in range(count):
        rest ^= 1 << (rest.bit_length() - 1)
    return bits ^ rest


def _bits(partitions: Iterable[str], numbers: Mapping[str, int]) -> int:
    """Return the set of those `partitions` that have a number."""
    bits = bytearray(len(numbers) // 8 + 1)
    for partition in partitions:
        if (number := numbers.get(partition)) is not None:
            bits[number >> 3] |= 1 << (number & 7)
    return int.from_bytes(bits, "little")


def _numbers(bits: int) -> list[int]:
    """Return the numbers of the bits that are set, in ascending order."""
    numbers = []
    while bits:
        numbers.append(bits.bit_length() - 1)
        bits ^= 1 << numbers[-1]
    return numbers[::-1]
