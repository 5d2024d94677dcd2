"""Tests of what the screen calls trouble, and that a healthy screen is quiet."""

from dataclasses import replace
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from rich.cells import cell_len

from coord.cli.common.survey import NO_ANSWER, OTHER_CLUSTER
from coord.cli.tui.frame import shortened_apart
from coord.cli.tui.model import ClusterEvent, ClusterView, Detail, Sample, ServerAnswer, Topic
from coord.cli.tui.samples import Samples
from coord.cli.tui.screen import Screen, rows_of
from coord.cli.tui.styles import TROUBLE, URGENT
from coord.cli.tui.trouble import DEFAULT_SLOW, with_trouble
from coord.cli.tui.view import ScreenSize, view
from coord_protocol.extensions import LeaseInfo
from tests.cli.tui.scene import ADDRESSES, NOON_MS, candidate, kazoo, lease_info, status

DAY_MS = 86_400_000
CLAIM = "/jobs/items/item-100-000000000{0}/claim-{0}"


def seen(*leases: LeaseInfo, age_ms: int = DAY_MS, others: tuple[ServerAnswer, ...] = ()) -> ClusterView:
    """Return a healthy cluster, in which each znode has this age."""
    answers = [ServerAnswer(address, status(member)) for member, address in ADDRESSES.items()]
    details = {znode: Detail(1, NOON_MS - age_ms, b"", 0) for lease in leases for znode in lease.znodes}
    return with_trouble(Samples().observe(Sample(0.0, [*answers, *others], leases, details)), DEFAULT_SLOW)


def trouble(model: ClusterView) -> list[tuple[str, list[str]]]:
    return [(row.path, list(row.trouble.values())) for row in rows_of(model.holdings, Screen())]


def test_healthy_screen_has_no_loud_colour_and_two_lines_for_the_cluster() -> None:
    model = seen(
        *(lease_info(n, f"w{n}", candidate("/scheduler", n), kazoo("/kazoo/leader", n), remaining=4) for n in (1, 2)),
        lease_info(3, "alone", kazoo("/lock", 1)),
    )

    frame = view(model, Screen(), ScreenSize(80, 24))

    assert not {style for line in frame.lines for _, style in line} & {TROUBLE, URGENT}
    assert frame.text.split("\n")[2].startswith("HELD 3 ─")


def test_trouble_comes_first_and_names_its_holder() -> None:
    model = seen(
        lease_info(1, "quiet", "/a", kazoo("/waited", 1), kazoo("/shared", 1, "__rlock__")),
        lease_info(2, "frozen", kazoo("/shared", 2, "__rlock__"), remaining=3.0),
        lease_info(3, "hung", CLAIM.format(1), kazoo("/waited", 2)),
    )

    assert trouble(model) == [
        ("/shared", ["time runs low"]),
        ("/jobs", ["job held 1d"]),
        ("/waited", ["1 waiting for 1d"]),
        ("/a", []),
    ]
    assert "▶! lock /shared frozen +1 3.0 s time runs low" in " ".join(
        view(model, Screen(), ScreenSize(80, 24)).text.split()
    )


def test_short_wait_and_young_job_are_no_trouble() -> None:
    model = seen(lease_info(1, "a", kazoo("/l", 1), CLAIM.format(1)), lease_info(2, "b", kazoo("/l", 2)), age_ms=59_000)

    assert trouble(model) == [("/jobs", []), ("/l", [])]


def test_rows_keep_their_order_while_times_and_queues_change() -> None:
    def order(rng: Random) -> list[tuple[str, list[str]]]:
        waiting = [lease_info(100 + n, "w", kazoo(f"/{rng.randrange(9)}", n + 1)) for n in range(9)]
        holding = [lease_info(n, "h", kazoo(f"/{n}", 0), remaining=rng.uniform(4, 10)) for n in range(9)]
        return trouble(seen(*holding, *waiting, age_ms=0))

    assert order(Random(1)) == order(Random(2))


@pytest.mark.parametrize(
    ("former", "answer"),
    [
        (ServerAnswer("10.0.0.9:2181", None, NO_ANSWER), "3 of 3"),
        (ServerAnswer("10.0.0.9:2181", status(9, term=1), NO_ANSWER), "3 of 3"),
        (ServerAnswer("10.0.0.9:2181", None, OTHER_CLUSTER), "3 of 4"),
    ],
)
def test_address_of_a_replaced_member_is_no_failure(former: ServerAnswer, answer: str) -> None:
    assert f"{answer} answer" in view(seen(others=(former,)), Screen(), ScreenSize(80, 24)).text


def test_event_keeps_the_number_of_its_item() -> None:
    text = "webhooks-worker-7d9f8b6c5d-x2k4p lost /webhooks/deliveries item-100-0000001234"
    event = ClusterEvent(NOON_MS, 0, Topic.LOSS, text, "session expired", "/webhooks/deliveries")

    last = view(replace(seen(), events=[event]), Screen(), ScreenSize(80, None)).text.split("\n")[-1]

    assert "x2k4p lost" in last
    assert last.endswith("0001234: session expired")


def test_names_use_the_free_width() -> None:
    name, path = "webhooks-worker-7d9f8b6c5d-x2k4p-" * 2, "/long" * 12
    model = replace(seen(lease_info(1, name, path)), events=())

    assert {name, path} <= set(view(model, Screen(), ScreenSize(200, 24)).text.split())


@given(
    st.sets(st.lists(st.sampled_from(["/customers", "-7d9f8b6c5d", "-a", "-b", "名"]), max_size=8).map("".join)),
    st.integers(10, 40),
)
def test_different_names_stay_different(names: set[str], width: int) -> None:
    short = shortened_apart(names, width)

    assert len(set(short.values())) == len(names)
    assert all(cell_len(each) <= width for each in short.values())
