"""Faults for bugs that random faults do not reach in hundreds of seeds. Everything else of these runs is still drawn.

Such a test shows that the checks notice the bug. It does not show that `coord sim` would meet it.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from coord.sim.faults import LEADER, Fault, Isolate, SlowDisk
from coord.sim.moves import Add, Wipe
from coord.sim.swarm import CHAINED, Profile


def _is_quick(profile: Profile) -> bool:
    """Return whether the cluster elects and commits fast enough for a script of five seconds."""
    return profile.members > 1 and profile.election_timeout <= 0.4 and profile.is_gentle and not profile.early


def _is_plain(profile: Profile) -> bool:
    return _is_quick(profile) and profile.members == 3 and profile.seed % 4 == 0


def _has_policy(profile: Profile) -> bool:
    return _is_plain(profile) and profile.keys == 1 and "register" in profile.workloads and profile.think < 0.1


def _cut(at: float, member: int, lasts: float) -> Isolate:
    return Isolate(at, member, lasts, deaf=True, mute=True, holds=False)


class Script(NamedTuple):
    faults: Sequence[Fault]
    suits: Callable[[Profile], bool] = _is_plain


SCRIPTS = {
    "policy_of_a_subtree_has_no_effect": Script([_cut(1 + n / 3, n % 3 + 1, 0.25) for n in range(12)], _has_policy),
    "longer_log_wins_against_later_term": Script(
        [_cut(1 + n * 0.55, LEADER, 0.55) for n in range(7)],
        lambda profile: _is_plain(profile) and "queue" in profile.workloads and profile.think < 0.1,
    ),
    "answer_of_the_disk_confirms_truncated_entries": Script(
        [fault for at in (1.0, 2.3, 3.6) for fault in (SlowDisk(at, LEADER, 1.0, 0.5), _cut(at + 0.01, LEADER, 0.3))]
    ),
    "configuration_outlives_its_entry": Script(
        [fault for n in range(4) for fault in (Add(1.0 + n, 1, True, 0.0), _cut(1.05 + n, LEADER, 0.5))]
    ),
    "leader_believes_acknowledgements_from_before_the_loss": Script([Wipe(2.0, 2, 0.1)]),
    "new_cluster_numbers_on_from_what_was_saved": Script(
        [_cut(2.0, 1, 9.0)], lambda profile: _is_quick(profile) and profile.is_lost and profile.members == 3
    ),
    "new_leader_forgets_earlier_leases": Script(
        [_cut(2.0, LEADER, 0.7), _cut(4.0, LEADER, 0.7)],
        lambda profile: _is_quick(profile) and profile.seed % 4 == CHAINED,
    ),
}
