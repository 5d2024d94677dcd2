"""Random load and faults for the runs that check the liveness of locks (`tests.sim.programs.contention`)."""

from dataclasses import dataclass
from random import Random
from typing import Final, Literal, get_args

from tests.sim.faults.kinds import LEADER, Fault, Freeze, Isolate, Kill, KillAll, Retire, SlowDisk

Style = Literal["block", "acquire", "run", "lease"]
"""The ways to hold a lock."""

MAX_CLIENT_DELAY: Final = 0.02

MAX_DELAY_SHARE: Final = 1 / 600
"""Limit for the mean delay between a client and a server, as a share of the session timeout. The slowest round trip
takes three times as long, which is the documented limit for the longest margin."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LockLoad:
    """Parameters that all callers of a run share. Each caller draws its other options itself."""

    session_timeout: float

    styles: tuple[Style, ...] = get_args(Style)

    max_hold_share: float = 0.0
    """Share of the calls with a `max_hold`."""

    # The busy lock.

    calls: int = 0

    rate: float = 1.0
    """Mean calls per second. New calls arrive without waiting for earlier calls."""

    timeouts: tuple[float | None, ...] = (None,)
    """Timeouts from which the callers choose. A run has few, because one patient caller would hide a livelock."""

    permits: int = 1

    reader_share: float = 0.0
    """Share of the calls with `shared=True`."""


def draw_between(rng: Random, low: float, high: float) -> float:
    """Draw a positive number. Both limits are frequent, and all orders of magnitude between them are equally likely."""
    inside: float = low * (high / low) ** rng.random()
    return rng.choice((low, high, inside, inside, inside, inside))


def draw_client_delay(rng: Random, session_timeout: float) -> float:
    return draw_between(rng, 0.001, min(MAX_CLIENT_DELAY, MAX_DELAY_SHARE * session_timeout))


def draw_lock_load(rng: Random, session_timeout: float, client_delay: float) -> LockLoad:
    """Draw a load between a mostly free lock and about 20 times the calls that the lock can serve."""
    write_time = 2 * client_delay + 0.003
    calls_per_write = rng.choice((draw_between(rng, 0.02, 8.0), rng.uniform(2.0, 5.0)))
    timeouts = (None, 0.0, 0.0, rng.uniform(0.0, 5 * write_time), draw_between(rng, 0.001, 100.0))
    permits = rng.choice((1, 1, round(draw_between(rng, 2, 100))))
    return LockLoad(
        session_timeout=session_timeout,
        styles=tuple(rng.sample(get_args(Style), rng.randint(1, 3))),
        max_hold_share=rng.choice((0.0, rng.random())),
        calls=min(20 + round(80 * calls_per_write), 300),
        rate=calls_per_write / write_time,
        timeouts=tuple(rng.sample(timeouts, rng.choice((1, 1, 2)))),
        permits=permits,
        reader_share=rng.choice((0.0, rng.random())) if permits == 1 else 0.0,
    )


def draw_single_fault(rng: Random, members: int, session_timeout: float) -> Fault:
    """Draw the failure of one server, or an outage of all servers. It begins after all clients have connected."""
    at = session_timeout / 3 + rng.uniform(3.0, 4.0)
    # After an outage of five servers, two may still be down, which the documented limit excludes.
    if members == 1 or (members == 3 and rng.random() < 0.15):
        return KillAll(at, session_timeout * rng.uniform(0.1, 1.2))

    member = rng.choice((LEADER, *range(1, members + 1)))
    lasts = 10 * session_timeout  # longer than the run
    deaf, mute = rng.choice(((True, True), (True, False), (False, True)))
    failures: tuple[Fault, ...] = (
        Freeze(at, member, lasts),
        SlowDisk(at, member, session_timeout / 3, session_timeout),
        Isolate(at, member, lasts, deaf, mute, holds=rng.random() < 0.5),
        Kill(at, member, lasts, loses_power=True, point=None, start_fails_after=None),
        Retire(at, member, lasts, stops=True, is_deaf=False),
    )
    return rng.choices(failures, weights=(3, 3, 3, 1, 1))[0]
