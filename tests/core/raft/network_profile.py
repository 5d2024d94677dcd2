"""Strength of the faults in a storm (`tests.core.raft.storm`)."""

from dataclasses import dataclass
from random import Random


@dataclass(frozen=True, slots=True)
class NetworkProfile:
    """Strength of the faults: probabilities per message, rates per second, and maximum durations in seconds."""

    loss: float = 0.0
    repeats: float = 0.0
    delay: float = 0.002
    turn: float = 0.001
    disk: float = 0.003
    crashes: float = 0.0
    cuts: float = 0.0
    coups: float = 0.0
    pauses: float = 0.0
    false_alarms: float = 0.0
    transfers: float = 0.0
    snapshots: float = 0.0
    cuts_of_logs: float = 0.0
    fetch: float = 0.01
    damage: float = 0.0
    losses: float = 0.0
    """Probability that a crashed member comes back with an older copy of its disk, or with an empty one."""
    proposals: float = 50.0
    reads: float = 20.0
    changes: float = 0.0
    retirements: float = 0.0

    @classmethod
    def draw(cls, rng: Random) -> NetworkProfile:
        """Draw a profile. Each kind of fault is on or off, with a random strength."""

        def some(probability: float, strongest: float) -> float:
            return rng.random() * strongest if rng.random() < probability else 0.0

        return cls(
            loss=some(0.5, 0.3),
            repeats=some(0.5, 0.5),
            delay=rng.choice((0.002, 0.02, 0.2, 1.5)),
            turn=rng.choice((0.0005, 0.005, 0.05)),
            disk=rng.choice((0.001, 0.02, 0.3)),
            crashes=some(0.6, 1.5),
            cuts=some(0.5, 3.0),
            coups=some(0.5, 2.0),
            pauses=some(0.3, 1.0),
            false_alarms=some(0.3, 3.0),
            transfers=some(0.3, 1.0),
            snapshots=some(0.7, 100.0),
            cuts_of_logs=some(0.9, 100.0),
            fetch=rng.choice((0.001, 0.05, 1.0)),
            damage=some(0.3, 0.5),
            proposals=rng.choice((5.0, 50.0, 300.0)),
            reads=rng.choice((5.0, 50.0)),
            changes=some(0.6, 20.0),
            retirements=some(0.5, 5.0),
            losses=some(0.5, 0.5),
        )


CLEAR = NetworkProfile(snapshots=2.0, cuts_of_logs=2.0)
