"""Tests that the work and the memory of the screen grow no faster than the cluster."""

import gc
import sys
import tracemalloc
import weakref
from collections.abc import Callable
from dataclasses import replace

import pytest

from coord.admin import RecipeKind
from coord.cli.tui.data.rows import Row, Summary
from coord.cli.tui.data.view import ClusterView
from coord.cli.tui.state import UiState
from tests.cli.tui.rendering import press_keys, render
from tests.cli.tui.scene import build_view, kazoo, lease_info

REPORT = (120, None)

SHAPES: dict[str, Callable[[range], ClusterView]] = {
    "leases": lambda numbers: build_view(
        leases=[lease_info(n, f"booking-{n}", kazoo(f"/devices/{n}", 0), kind="lease") for n in numbers]
    ),
    "locks": lambda numbers: build_view(leases=[lease_info(1, "web", *(kazoo(f"/locks/{n}", 0) for n in numbers))]),
    "waiters": lambda numbers: build_view(leases=[lease_info(n, f"w{n}", kazoo("/hot", n)) for n in numbers]),
    "long keys": lambda numbers: build_view(
        leases=[lease_info(1, "web", *(f"/{'a' * 80}/{n}/{'z' * 80}" for n in numbers))]
    ),
    "queues": lambda numbers: replace(
        build_view(), rows=[Row(f"/queues/{n}", RecipeKind.QUEUE, summary=Summary("1 due")) for n in numbers]
    ),
}


def count_calls(view: ClusterView) -> int:
    """Return the number of function calls that the report of `--once` takes."""
    calls = 0

    def note(_frame: object, event: str, _argument: object) -> None:
        nonlocal calls
        calls += event == "call"

    sys.setprofile(note)
    try:
        render(view, UiState(), REPORT)
    finally:
        sys.setprofile(None)
    return calls


def measure_peak_bytes(view: ClusterView) -> int:
    tracemalloc.start()
    try:
        render(view, UiState(), REPORT)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("shape", SHAPES)
def test_report_takes_a_bounded_amount_of_work_and_memory_for_each_row(shape: str) -> None:
    rows = 300
    small, large = SHAPES[shape](range(1, 10)), SHAPES[shape](range(1, 10 + rows))

    assert count_calls(large) - count_calls(small) < 400 * rows
    assert measure_peak_bytes(large) < 8000 * rows


class Rows(list[Row]):
    """A list to which a weak reference can refer."""


@pytest.mark.parametrize("size", [(80, 24), (170, 30)])
@pytest.mark.parametrize("keys", ["", "enter", "2", "3", "4", "4 j j enter", "5", "?", "x"])
def test_view_of_an_old_frame_is_freed_without_the_garbage_collector(keys: str, size: tuple[int, int]) -> None:
    """Full collections are rare, so the live screen would keep the rows of many samples."""
    view = replace(build_view(), rows=Rows(build_view().rows))
    rows = weakref.ref(view.rows)

    gc.disable()
    try:
        render(view, press_keys(*keys.split()), size)
        del view
        assert rows() is None
    finally:
        gc.enable()
