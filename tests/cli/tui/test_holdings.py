"""Tests that locks and queues are recognized by the znode names of kazoo, Curator and ZooKeeper's recipes."""

from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.admin import HoldingKind
from coord.cli.tui.holdings import Holding, QueuedZnode, holdings_of
from coord_protocol.extensions import LeaseInfo
from tests.cli.tui.scene import curator, kazoo, lease_info


def the_holding(*leases: LeaseInfo) -> Holding:
    (holding,) = holdings_of(leases, {}, {})
    return holding


def names(contenders: Sequence[QueuedZnode]) -> list[str]:
    return [each.lease.name for each in contenders]


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("{0:032x}__lock__{0:010d}", "lock"),  # kazoo: Lock, Election
        ("_c_6a1f1e62-0a5c-4c3b-8a53-{0:012x}-lock-{0:010d}", "lock"),  # Curator: InterProcessMutex, LeaderSelector
        ("_c_6a1f1e62-0a5c-4c3b-8a53-{0:012x}-latch-{0:010d}", "election"),  # Curator: LeaderLatch
        ("lock-{0:010d}", "lock"),  # ZooKeeper's documentation
        ("x-7205797438-{0:010d}", "lock"),  # its WriteLock
        ("n_{0:010d}", "election"),
    ],
)
def test_numbered_siblings_form_a_queue(name: str, kind: str) -> None:
    """Only the number counts: the rest of the name is random, and sessions are not in queue order."""
    leases = [lease_info(1, "third", "/a/" + name.format(30)), lease_info(2, "first", "/a/" + name.format(4))]

    holding = the_holding(*leases, lease_info(3, "second", "/a/" + name.format(5)))

    assert (holding.path, holding.kind) == ("/a", kind)
    assert names(holding.holders) == ["first"]
    assert names(holding.waiting) == ["second", "third"]


@pytest.mark.parametrize(("reads", "writes"), [("__rlock__", "__lock__"), ("-__READ__", "-__WRIT__")])
def test_readers_before_a_writer_share_the_lock(reads: str, writes: str) -> None:
    leases = [
        lease_info(number, f"{pattern[-4:]} {number}", f"/c/{number:032x}{pattern}{number:010d}")
        for number, pattern in enumerate([reads, reads, writes, reads], 1)
    ]

    holding = the_holding(*leases)

    assert len(holding.holders) == 2
    assert [each.lease.lease_id for each in holding.waiting] == [3, 4], "a reader behind a writer waits for it"


@pytest.mark.parametrize("prefix", ["__lock__", "lock-"])
def test_imported_contenders_with_negative_numbers_are_first(prefix: str) -> None:
    numbers = ["-2147483648", "-2147483647", "2147483647", "2147483648", "9999999999"]

    holding = the_holding(*(lease_info(place, each, f"/a/{prefix}{each}") for place, each in enumerate(numbers, 1)))

    assert names(holding.contenders) == numbers


def test_writer_in_front_holds_alone() -> None:
    holding = the_holding(lease_info(1, "r", kazoo("/c", 2, "__rlock__")), lease_info(2, "w", kazoo("/c", 1)))

    assert (names(holding.holders), names(holding.waiting)) == (["w"], ["r"])


def test_curator_client_with_a_permit_and_the_inner_lock_waits() -> None:
    holding = the_holding(
        *(lease_info(number, f"c{number}", curator("/s/leases", number, "-lease-")) for number in (1, 2)),
        lease_info(3, "c3", curator("/s/leases", 3, "-lease-"), curator("/s/locks", 3)),
        lease_info(4, "c4", curator("/s/locks", 4)),
    )

    assert (holding.path, holding.kind) == ("/s", HoldingKind.SEMAPHORE)
    assert (names(holding.holders), names(holding.waiting)) == (["c1", "c2"], ["c3", "c4"])


@pytest.mark.parametrize("name", ["db{}", "member_{:010d}", "block-{:010d}", "thread-{:010d}"])
@pytest.mark.parametrize("kind", ["lease", "session"])
def test_other_siblings_have_a_row_each(name: str, kind: str) -> None:
    leases = [lease_info(number, f"w{number}", "/g/" + name.format(number), kind=kind) for number in (1, 2)]

    rows = [(holding.path, names(holding.holders)) for holding in holdings_of(leases, {}, {})]

    assert sorted(rows) == [(f"/g/{name.format(number)}", [f"w{number}"]) for number in (1, 2)]


PARENTS = ["", "/-__lock__", "/leases", "/a", "/a-__lock__", "/a/leases", "/a/locks", "/a/leases/leases"]
NAMES = ["w", "0" * 32, "0" * 32 + "__party__", *(word + "0" * 10 for word in ("", "lock-", "lease-", "read-", "n_"))]


@pytest.mark.ci
@given(
    st.lists(st.sampled_from([f"{parent}/{name}" for parent in PARENTS for name in NAMES]), unique=True),
    st.sampled_from([b"", b"2", b"9" * 5000, b"\xff"]),
)
def test_mixed_recipes_hide_no_znode_and_share_no_id(znodes: list[str], data: bytes) -> None:
    leases = [lease_info(number, "", znode) for number, znode in enumerate(znodes)]

    holdings = holdings_of(leases, dict.fromkeys([*PARENTS, *znodes], data), {})

    assert sorted(each.znode for holding in holdings for each in holding.contenders) == sorted(znodes)
    assert len({holding.id for holding in holdings}) == len(holdings)


def test_longer_number_is_part_of_the_name() -> None:
    assert the_holding(lease_info(1, "w", "/runs/20261125071500")).kind is HoldingKind.ZNODE


def test_session_can_be_in_two_queues() -> None:
    both = lease_info(1, "w", kazoo("/a", 1), kazoo("/b", 2), "/w")

    assert sorted((holding.path, holding.kind) for holding in holdings_of([both], {}, {})) == [
        ("/a", HoldingKind.LOCK),
        ("/b", HoldingKind.LOCK),
        ("/w", HoldingKind.ZNODE),
    ]


def test_leases_and_sessions_without_keys_are_listed() -> None:
    lease, session = holdings_of([lease_info(7, "l", kind="lease"), lease_info(8, "s")], {}, {})

    assert (lease.kind, lease.id) == (HoldingKind.LEASE, "#7")
    assert (session.kind, session.id) == (HoldingKind.SESSION, "#8")


def test_unnamed_holder_is_shown_by_address() -> None:
    assert QueuedZnode("", lease_info(0x25, "")).name == "10.0.1.37 0x25"
    assert QueuedZnode("", lease_info(0x25, "", kind="lease")).name == "0x25"
