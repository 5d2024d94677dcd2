"""Bugs of disaster recovery, which creates a new cluster from the remaining disks of another."""

import pytest

from coord.backup.survivors import Survivor
from coord.core.raft.types import Index
from coord.core.state import restore
from coord.core.state.machine import Machine
from tests.sim import scenarios
from tests.sim.bugs.registry import Stop, bug
from tests.sim.faults import restore as restore_fault


@bug(scenarios.LOST_CLUSTER, "a majority of disks has all that was acknowledged", is_slow=True)
def oldest_disk_is_taken(patch: pytest.MonkeyPatch) -> None:
    """The new cluster starts from the oldest of the remaining disks."""
    patch.setattr(
        restore_fault, "most_up_to_date", lambda some: min(some, key=lambda one: (one.end.term, one.end.index))
    )


@bug(scenarios.LOST_CLUSTER, "numbers continue above all earlier ones", is_slow=True)
def new_cluster_numbers_on_from_what_was_saved(patch: pytest.MonkeyPatch) -> None:
    """Entries that were acknowledged after the snapshot had the same indexes."""
    patch.setattr(restore, "first_index", lambda saved, bootstrap_ms: Index(saved + 1))


@bug(scenarios.LOST_CLUSTER, "numbers continue above all earlier ones", is_slow=True)
def new_cluster_gives_sequence_numbers_again(patch: pytest.MonkeyPatch) -> None:
    """Sequential znodes of the new cluster get names that clients of the old one have seen."""
    patch.setattr(restore, "raised_sequence", lambda creates, skipped: creates)


@bug(scenarios.LOST_CLUSTER, "all members of a new cluster start with the same state")
def each_new_member_makes_a_cluster_of_its_own(patch: pytest.MonkeyPatch) -> None:
    """The new members do not accept each other."""
    derived, made = restore._derive, iter(range(1 << 20))

    def differently(what: str, seed: bytes) -> bytes:
        return derived(what, seed + str(next(made)).encode())

    patch.setattr(restore, "_derive", differently)


@bug(scenarios.LOST_CLUSTER, Stop("BootstrapError", "cannot have a log that ends"))
def log_after_the_snapshot_is_left_out(patch: pytest.MonkeyPatch) -> None:
    """The new cluster contains only the snapshot of the old one."""
    patch.setattr(Survivor, "batches", lambda self: iter(()))


@bug(scenarios.LOST_CLUSTER, Stop("ForeignDirectory", "belongs to cluster"))
def new_directory_forgets_its_cluster(patch: pytest.MonkeyPatch) -> None:
    """Members of the old cluster could then join the new one."""

    def begin(machine: Machine, *rest: object, is_final: bool) -> object:
        before = machine.cluster
        restored = restore_cluster(machine, *rest, is_final=is_final)
        machine.cluster = before
        return restored

    restore_cluster = restore.restore_cluster
    patch.setattr("coord.backup.bootstrap.restore_cluster", begin)
