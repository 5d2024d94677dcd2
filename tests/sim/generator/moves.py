"""Random membership changes for a seed (`tests.sim.faults.moves`). As with faults, each seed uses only some kinds."""

from collections.abc import Callable
from random import Random

from tests.sim.faults.kinds import LEADER
from tests.sim.faults.moves import (
    Add,
    Clone,
    DamageLog,
    Mistype,
    Move,
    Outage,
    PutBack,
    Remove,
    Replace,
    ReplaceAll,
    Return,
    SwapPart,
    Wipe,
)

MAX_MEMBER = 5
"""Highest member number that is drawn. There may be fewer members."""


def _member(rng: Random) -> int:
    return LEADER if rng.random() < 0.4 else rng.randint(1, MAX_MEMBER)


def _wipe(rng: Random, at: float) -> Wipe:
    separate = Random(f"wipe {at}")  # so that the rest of the run does not depend on the number of members
    others = tuple(_member(separate) for _ in range(separate.choice((0, 2, 3))))
    return Wipe(at, _member(rng), rng.uniform(0.1, 1.5), others)


MAKERS: dict[str, Callable[[Random, float], Move]] = {
    "add": lambda rng, at: Add(at, rng.choice((1, 1, 2)), rng.random() < 0.3, rng.choice((0.0, 0.0, 0.5))),
    "mistype": lambda rng, at: Mistype(at),
    "swap part": lambda rng, at: SwapPart(at),
    "remove": lambda rng, at: Remove(at, _member(rng), rng.random() < 0.4),
    "replace": lambda rng, at: Replace(at, _member(rng), rng.random() < 0.5, rng.choice((None, _member(rng)))),
    "replace all": lambda rng, at: ReplaceAll(at),
    "return": lambda rng, at: Return(at, rng.random() < 0.6),
    "wipe": _wipe,
    "put back": lambda rng, at: PutBack(at, _member(rng), rng.uniform(0.1, 1.0), rng.uniform(0.5, 4.0)),
    "clone": lambda rng, at: Clone(at, _member(rng), rng.uniform(0.5, 4.0)),
    "damage log": lambda rng, at: DamageLog(at, _member(rng), rng.uniform(0.1, 1.5)),
    "outage": lambda rng, at: Outage(at, rng.uniform(2.0, 6.0)),
}

OFTEN = {"add": 2, "remove": 2, "wipe": 2}


def draw_moves(rng: Random, duration: float) -> list[Move]:
    chosen = [kind for kind in MAKERS if rng.random() < 0.5] or ["add"]
    weights = [OFTEN.get(kind, 1) for kind in chosen]
    gap = rng.choice((0.3, 0.8, 2.0))
    moves: list[Move] = []
    at = rng.uniform(0.3, 2.0)
    while at < duration:
        (kind,) = rng.choices(chosen, weights)
        moves.append(MAKERS[kind](rng, at))
        at += rng.expovariate(1 / gap)
    return moves
