"""The situations that the simulator leaves out, and the documented limits that justify this.

Never add a row to hide a failure that can happen within the documented limits. Repair the defect instead.
"""

from pkgutil import resolve_name
from typing import NamedTuple

import pytest

from tests.docs.reader import ROOT, anchors


class Exclusion(NamedTuple):
    situation: str
    code: str
    """Name in `tests.sim` of the code that avoids the situation, or that does not judge it."""
    limit: str
    """Page and section in `coord/docs`."""


EXCLUSIONS = (
    Exclusion(
        "so many disks lose data that no quorum is intact, without a rebuild",
        "cluster:CheckedCluster.may_lose",
        "guides/backup.md#permanent-quorum-loss",
    ),
    Exclusion(
        "a disk loses data, and no other member could notice that",
        "faults.injector:FaultInjector._is_known_without",
        "guarantees/rollbacks.md#rollbacks-that-a-member-cannot-notice",
    ),
    Exclusion(
        "a snapshot is damaged, and no older snapshot and log can replace it",
        "checks.durability:Durable.drop_snapshot",
        "guarantees/promises.md#disks",
    ),
    Exclusion(
        "leases and chain reads are judged although the rates of the clocks differ too much",
        "generator.swarm:Profile.keeps_drift",
        "guarantees/promises.md#clocks",
    ),
    Exclusion(
        "members are upgraded although an initial member has never run",
        "faults.injector:FaultInjector._upgrade",
        "contributing/releasing.md#a-new-cluster",
    ),
    Exclusion(
        "a clone has the address of its original in its settings, and starts while the original is down",
        "faults.clones:_other_address_of",
        "guarantees/rollbacks.md#clones",
    ),
    Exclusion(
        "a server of the old cluster starts again after a rebuild",
        "faults.restore:Restore",
        "guides/members.md#turn-a-single-server-into-a-cluster",
    ),
    Exclusion(
        "clients must keep their connections although syncs take more than 1.2 s, or a server fails too",
        "generator.swarm:draw_lasting",
        "guarantees/performance.md#slow-disks",
    ),
    Exclusion(
        "a holder must keep its lock although an election takes too long for its session timeout and margin",
        "checks.liveness:Liveness.check_losses",
        "concepts/locks.md#how-long-an-outage-a-lock-survives",
    ),
    Exclusion(
        "a holder with a short session and a long margin must keep its lock on a slow network",
        "generator.lock_load:draw_client_delay",
        "concepts/locks.md#how-long-an-outage-a-lock-survives",
    ),
    Exclusion(
        "a query by time is judged although the cluster's time jumps during the query",
        "programs.past:PastReader",
        "reference/tools.md#times-and-wrong-clocks",
    ),
    Exclusion(
        "a query must return a large value that a member has dropped",
        "programs.past:PastReader._on_gap",
        "reference/tools.md#large-values",
    ),
)

NOT_SIMULATED = {
    "a server waits for space, and refuses writes meanwhile; a simulated server ends": "e2e/test_full_disk.py",
    "a server dials its own address": "server/peers/test_links.py",
    "TLS": "e2e/test_tls.py",
    "SASL": "e2e/test_sasl.py",
}
"""Behaviour that needs the operating system, with the test that uses real sockets or disks."""


@pytest.mark.parametrize("exclusion", EXCLUSIONS, ids=lambda exclusion: exclusion.code)
def test_exclusion_names_its_code_and_a_documented_limit(exclusion: Exclusion) -> None:
    page, section = exclusion.limit.split("#")

    assert resolve_name(f"tests.sim.{exclusion.code}") is not None
    assert section in anchors((ROOT / "coord/docs" / page).read_text())


@pytest.mark.parametrize("test", NOT_SIMULATED.values())
def test_behaviour_that_is_not_simulated_has_another_test(test: str) -> None:
    assert (ROOT / "tests" / test).is_file()
