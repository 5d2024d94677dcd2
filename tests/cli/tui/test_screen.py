"""Tests of the keys' effects on the screen."""

from dataclasses import replace

import pytest

from coord.admin import DeletionReason
from coord.cli.tui.events import gap_event, tenure_events
from coord.cli.tui.holdings import Holding
from coord.cli.tui.model import NOT_LOADED, ClusterView, Timeline, Topic
from coord.cli.tui.screen import Page, Screen, Sort, View, events_of, press, rows_of, tenure_id
from coord.cli.tui.view import ScreenSize, view
from tests.cli.tui.keystrokes import AT_ELECTION, MODEL, after
from tests.cli.tui.scene import LEASES, lease_info, model, tenure

HOLDINGS = MODEL.holdings


def paths(screen: Screen) -> list[str]:
    return [holding.path or holding.holders[0].name for holding in rows_of(HOLDINGS, screen)]


def selected(screen: Screen) -> Holding:
    return next(holding for holding in HOLDINGS if holding.id == screen.page.selected)


def test_default_order_is_trouble_first() -> None:
    assert paths(Screen())[:3] == ["/services/api/10.0.2.7:8080", "/locks/reports/2026-11-25", "/catalogue"]


def test_sort_key_cycles_through_orders() -> None:
    orders = [after(*["s"] * times, start=Screen(sort=Sort.REMAINING)).sort for times in range(5)]

    assert orders == [Sort.REMAINING, Sort.HOLDER, Sort.PATH, Sort.WAITING, Sort.TROUBLE]


@pytest.mark.parametrize(
    ("sort", "first"),
    [
        (Sort.REMAINING, "/locks/reports/2026-11-25"),
        (Sort.HOLDER, "/billing/invoice-run"),
        (Sort.PATH, "/billing/invoice-run"),
    ],
)
def test_first_row_of_each_order(sort: Sort, first: str) -> None:
    assert paths(Screen(sort=sort))[0] == first


def test_selection_stops_at_both_ends() -> None:
    rows = rows_of(HOLDINGS, Screen())

    assert selected(after("up", "k", "page-up")) is rows[0]
    assert selected(after("end", "down", "j")) is rows[-1]
    assert selected(after("down", "j", "up")) is rows[1]


def test_selection_keeps_its_holding_after_sorting() -> None:
    chosen = after("down", "down")

    assert after("s", start=chosen).page.selected == chosen.page.selected


def test_filter_receives_all_keys_until_enter() -> None:
    screen = after("/", *"pool", "x", "backspace", "enter")

    assert screen.page.filter == "pool"
    assert not screen.is_typing
    assert all(path.startswith("/pool") for path in paths(screen))


def test_filter_matches_holder_names() -> None:
    assert paths(Screen(Page(filter="nightly"))) == ["/locks/reports/2026-11-25"]


def test_escape_clears_filter() -> None:
    assert after("/", "a", "b", "esc") == Screen()
    assert after("esc", start=Screen(Page(filter="ab"))) == Screen()


def test_q_is_a_letter_in_the_filter() -> None:
    assert after("/", "q").page.filter == "q"
    assert after("q").is_done


def test_enter_shows_details_and_escape_returns() -> None:
    looking = after("down", "enter")

    assert looking.page.subject == looking.previous[0].selected == "/locks/reports/2026-11-25"
    assert after("esc", start=looking).page.subject == ""
    assert after("s", start=looking) == looking, "there is nothing to sort"


def test_events_can_be_filtered_but_gaps_stay() -> None:
    screen = after("2", "/", *"expired", "enter")
    with_more_gaps = replace(MODEL, events=[gap_event(1, NOT_LOADED), *MODEL.events])

    assert [event.topic for event in events_of(with_more_gaps, screen)] == [Topic.LOSS, Topic.GAP]


def test_hand_overs_do_not_bury_a_loss_in_the_events_or_in_the_timeline() -> None:
    routine = [tenure("w", n, n, n + 0.5, DeletionReason.RELEASED) for n in range(300, 100, -1)]
    lost = tenure("victim", 9, -9, -8, DeletionReason.EXPIRED)
    timeline = Timeline("/pool/leader", routine, None, 1)
    seen = replace(MODEL, events=sorted(tenure_events([*routine, lost])), timeline=timeline, losses=[lost])

    for keys in "", "2", "enter":
        assert "victim" in view(seen, after(*keys.split(), start=AT_ELECTION, seen=seen), ScreenSize(80, 24)).text
    assert after("enter", "n", start=AT_ELECTION, seen=seen).page.selected == tenure_id(lost)
    assert len(events_of(seen, after("2", "a", seen=seen))) == len(seen.events)


def test_event_leads_to_its_lock_and_escape_restores_each_page() -> None:
    filtered = after("2", "/", *"w4", "enter", "j")
    details = after("enter", start=filtered)

    assert details.page == Page(View.DETAILS, "/pool/leader")
    assert after("esc", start=details) == filtered
    assert after("esc", "esc", start=filtered) == Screen()


def test_newest_event_stays_selected_until_the_user_scrolls() -> None:
    assert after("2", "j").page.selected == MODEL.events[-2].id
    assert after("2", "j", "k").page.selected == ""


def test_enter_in_the_tree_opens_the_children_or_the_value() -> None:
    assert after("3", "enter").page == Page(View.TREE, "/bank")
    assert after("3", "v").page == Page(View.VALUE, "/bank")
    assert after("3", "j", "j", "enter").page == Page(View.VALUE, "/config")


def test_commands_choose_a_view_or_a_path() -> None:
    assert after(*":ev", "enter") == after("2")
    assert after(*":tree /a/b", "enter", "esc").page == Page(View.TREE, "/a", selected="b")
    assert after(*":q", "enter").is_done
    assert after(*":q", "esc") == Screen()


@pytest.mark.parametrize("command", [":pods", ":tree a//b", ":events /a"])
def test_wrong_command_changes_no_page(command: str) -> None:
    screen = after(*command, "enter")

    assert screen.page == Page()
    assert screen.notice


def test_past_holder_cannot_be_ended() -> None:
    assert after("enter", "end", "x", start=AT_ELECTION).question is None


def test_idle_sessions_are_shown_on_demand() -> None:
    assert "watcher of nothing" not in paths(Screen())
    assert "watcher of nothing" in paths(after("a"))


def test_keys_without_rows_do_nothing() -> None:
    for key in ("down", "enter", "end", "x"):
        assert press(Screen(), key, ClusterView(0)) == Screen()


def confirmed(screen: Screen) -> str | None:
    return screen.question.target.name if screen.question and screen.question.is_confirmed else None


def test_question_keeps_its_target_when_the_list_changes() -> None:
    assert confirmed(after(*"yes", "enter", start=after("x", start=AT_ELECTION), seen=model(leases=LEASES[1:]))) == "w1"


@pytest.mark.parametrize("keys", ["x", "x y", "x y e s esc", "x y e s s", "x y e s backspace", "p r o x y"])
def test_only_the_whole_answer_confirms(keys: str) -> None:
    assert after(*keys.split(), "enter").question is None


def test_one_of_several_holders_or_a_waiting_client_must_be_selected() -> None:
    choosing = after("x", start=Screen(Page(selected="/downloads")))

    assert choosing.question is None
    assert confirmed(after(*"jxyes", "enter", start=choosing)) == "loader 2"
    assert confirmed(after(*"Gxyes", "enter", start=choosing)) == "loader 3"


def test_filter_matches_znodes_of_a_group() -> None:
    party = model(leases=[lease_info(n, "", f"/party/{n:032x}-guest{n}") for n in (1, 2)])

    assert [row.path for row in rows_of(party.holdings, Screen(Page(filter="guest2")))] == ["/party"]
