"""Examples of the rules for merging. `test_merging.py` checks their laws with random deltas."""

from itertools import permutations

import pytest

from coord.core.state.subtrees.crdt import delta as delta_module
from coord.core.state.subtrees.crdt.delta import (
    MAX_UNACKNOWLEDGED,
    Addition,
    Additions,
    Delta,
    DeltaId,
    MergedAdditions,
)
from coord.core.state.subtrees.crdt.entries import (
    ENTRY_OF,
    MAX_TOTAL,
    Element,
    Entry,
    RegisterTexts,
    Sum,
    Text,
    Unsupported,
    Value,
    Write,
    is_value_of,
)
from coord.core.state.subtrees.merging import HandOver
from coord_protocol.policies import DataType
from coord_protocol.records import EventType
from tests.core.features.crdt.building import counter_delta, world_of
from tests.core.state import make

ONE, TWO, THREE = (DeltaId(member, process=1, number=1) for member in (1, 2, 3))


def entry_after(type_: DataType, *writes: bytes) -> Entry:
    """Return the entry for writes of one process, none of which has seen the others."""
    entry: Entry | None = None
    for serial, data in enumerate(writes, 1):
        entry = ENTRY_OF[type_].after(entry, Write(data, ONE.writer, serial, seen={}))
    assert entry is not None
    return entry


def text(id_: DeltaId, data: bytes, *seen: DeltaId, before: Text | None = None) -> Text:
    """Return the entry after a write that has seen the first text of each delta in `seen`."""
    version = 1 if before is None else before.writes + 1
    return Text.after(before, Write(data, id_.writer, id_.serial(version), {one.writer: one.serial(1) for one in seen}))


def merged(*entries: Entry) -> Value:
    value = Value(b"")
    for entry in entries:
        value = entry.merge(value, lambda writer, serial: False)
    return value


def results_of_all_orders(*entries: Entry) -> set[bytes | None]:
    return {merged(*order).data for order in permutations(entries)}


@pytest.mark.parametrize(
    ("type_", "writes", "result"),
    [
        (DataType.COUNTER, [b"-2", b"+5", b"-7", b"+1"], b"-3"),
        (DataType.MAXIMUM, [b"9", b"10", b"0"], b"10"),
        (DataType.MAXIMUM, [b"-5", b"-3", b"-4"], b"-3"),
        (DataType.MAXIMUM, [b"-5", b"0", b"-4"], b"0"),
        (DataType.SET, [b"", b""], b""),
    ],
)
def test_writes_have_the_same_result_in_one_delta_and_in_several(
    type_: DataType, writes: list[bytes], result: bytes
) -> None:
    together = entry_after(type_, *writes)

    assert (merged(together).data, together.writes) == (result, len(writes))
    assert results_of_all_orders(*(entry_after(type_, data) for data in writes)) == {result}


@pytest.mark.parametrize(
    ("type_", "data"),
    [
        (DataType.COUNTER, b"+1.5"),
        (DataType.MAXIMUM, b"1.5"),
        (DataType.MAXIMUM, b"9" * 19),
        (DataType.REGISTER, b"two\nlines"),
        (DataType.REGISTER, b"\xff"),
        (DataType.SET, b"data"),
    ],
)
def test_data_that_the_type_cannot_hold_is_refused(type_: DataType, data: bytes) -> None:
    with pytest.raises(Unsupported):
        entry_after(type_, data)


@pytest.mark.parametrize(("full", "data"), [(Sum(1, MAX_TOTAL, 0), b"+1"), (Sum(1, 0, MAX_TOTAL), b"-1")])
def test_totals_of_a_counter_stay_encodable(full: Sum, data: bytes) -> None:
    with pytest.raises(Unsupported, match="totals"):
        Sum.after(full, Write(data, ONE.writer, serial=2, seen={}))


def test_register_keeps_concurrent_texts_sorted_and_shows_equal_texts_once() -> None:
    texts = text(ONE, b"red"), text(TWO, b"blue"), text(THREE, b"red")

    assert results_of_all_orders(*texts) == {b"blue\nred"}


def test_write_replaces_only_the_texts_that_it_has_seen() -> None:
    seen_and_unseen = text(ONE, b"unseen", before=text(ONE, b"seen"))

    assert results_of_all_orders(seen_and_unseen, text(TWO, b"new", ONE)) == {b"new\nunseen"}


def test_later_write_of_a_delta_keeps_what_an_earlier_write_has_replaced() -> None:
    both = text(TWO, b"second", TWO, before=text(TWO, b"first", ONE))

    assert both.texts == {TWO.serial(2): "second"}
    assert results_of_all_orders(text(ONE, b"old"), both) == {b"second"}


def test_writer_that_has_seen_less_does_not_bring_a_text_back() -> None:
    later = ONE._replace(number=2)
    texts = text(ONE, b"first"), text(later, b"second"), text(TWO, b"a", later), text(THREE, b"b", ONE)

    assert results_of_all_orders(*texts) == {b"a\nb"}


def test_later_write_of_a_delta_that_has_seen_less_does_not_bring_a_text_back() -> None:
    later = ONE._replace(number=2)
    both = text(TWO, b"b", ONE, before=text(TWO, b"a", later))

    assert results_of_all_orders(text(ONE, b"first"), text(later, b"second"), both) == {b"a\nb"}


def test_reader_of_a_register_has_seen_the_newest_text_of_each_writer() -> None:
    value = merged(text(ONE, b"b", before=text(ONE, b"a")), text(TWO, b"c"))

    assert RegisterTexts.of(value).seen() == {ONE.writer: ONE.serial(2), TWO.writer: TWO.serial(1)}


def test_replacement_is_remembered_until_all_earlier_deltas_of_the_writer_are_merged() -> None:
    world, later = world_of(DataType.REGISTER), ONE._replace(number=2)
    world.do(make.merge(Delta(later, {"/m": text(later, b"second")})))
    world.do(make.merge(Delta(TWO, {"/m": text(TWO, b"new", later)})))

    world.do(make.merge(Delta(ONE, {"/m": text(ONE, b"first")})))

    znode = world.znode("/m")
    assert znode.data == b"new"
    assert RegisterTexts.of(Value(znode.data, znode.siblings)).replaced == {}


@pytest.mark.parametrize(
    ("type_", "value", "is_valid"),
    [
        (DataType.MAXIMUM, Value(b"7"), True),
        (DataType.COUNTER, Value(None), True),
        (DataType.COUNTER, Value(b"seven"), False),
        (DataType.SET, Value(b"7"), False),
        (DataType.REGISTER, merged(text(ONE, b"red")), True),
        (DataType.REGISTER, Value(b"red", siblings=b"damaged"), False),
    ],
)
def test_only_results_of_merges_are_values_of_a_type(type_: DataType, value: Value, is_valid: bool) -> None:
    assert is_value_of(type_, value) == is_valid


def test_each_delta_counts_once_in_any_order_and_after_a_snapshot() -> None:
    world = world_of(DataType.COUNTER)
    deltas = [Delta(ONE._replace(number=number), {"/m": Sum(2, 10**number, 0)}) for number in (3, 1, 5, 2, 4)]

    for count in range(1, len(deltas) + 1):
        world.apply(*map(make.merge, deltas[:count]))
        world.restart_from_snapshot()

    assert (world.znode("/m").data, world.znode("/m").version) == (b"111110", 10)
    assert world.machine.merging.numbers == {ONE.writer: (5,)}


def test_addition_of_two_deltas_counts_once_after_a_snapshot() -> None:
    world = world_of(DataType.COUNTER)
    world.do(make.merge(counter_delta(ONE, {1: 1, 2: -10})))
    world.restart_from_snapshot()

    world.do(make.merge(counter_delta(TWO, {1: 1, 2: -10, 3: 100})))
    world.do(make.merge(counter_delta(THREE, {1: 1000}, client=b"other")))

    assert world.znode("/m").data == b"1091"


@pytest.mark.parametrize("entries", [{}, {"/m": Sum(writes=1, added=0, subtracted=0)}], ids=["none", "older"])
def test_addition_whose_entry_was_lost_does_not_hide_its_repetition(entries: dict[str, Entry]) -> None:
    world = world_of(DataType.COUNTER)
    world.do(make.merge(Delta(ONE, entries, {b"client": Additions(1, {1: Addition("/m", 5, writes=2, version=2)})})))

    world.do(make.merge(counter_delta(TWO, {1: 5})))

    assert world.znode("/m").data == b"5"


def test_merge_skips_entries_that_fit_no_policy() -> None:
    world, one = world_of(DataType.COUNTER), Sum(writes=1, added=1, subtracted=0)

    world.do(make.merge(Delta(ONE, {"/plain": one, "/m/element": Element(1), "/m/..": one, "/m/counter": one})))

    assert (world.exists("/plain"), world.children("/m")) == (False, ["counter"])


def test_merge_records_each_new_parent_and_each_write_in_the_history() -> None:
    world = world_of(DataType.COUNTER)

    for id_ in ONE, TWO:
        world.do(make.merge(Delta(id_, {"/m/a/b": Sum(writes=1, added=1, subtracted=0)})))

    segment = world.machine.history.segments[-1]
    changes = [segment.change(index) for index in (-3, -2, -1)]
    assert [(change.type, change.path, change.data, change.mzxid) for change in changes] == [
        (EventType.CREATED, "/m/a", b"", world.zxid - 1),
        (EventType.CREATED, "/m/a/b", b"1", world.zxid - 1),
        (EventType.DATA_CHANGED, "/m/a/b", b"2", world.zxid),
    ]


def test_hand_overs_survive_a_snapshot_and_count_as_far_as_the_oldest() -> None:
    world = world_of(DataType.COUNTER)
    world.machine.merging.hand_overs = {1: HandOver(7), 2: HandOver(5)}

    world.restart_from_snapshot()

    assert [world.machine.merging.handed_over(members) for members in ([1], [1, 2], [1, 3])] == [7, 5, 0]


def test_processes_of_a_member_with_the_same_incarnation_are_different_writers() -> None:
    starts = [(1, b"a"), (1, b"b"), (2, b"a")]

    assert len({DeltaId.first(member, 7, random).writer for member, random in starts}) == 3


def test_acknowledged_additions_are_forgotten_in_each_order_of_the_records() -> None:
    first, second = Addition("/m", 1, 1, 1), Addition("/m", 1, 2, 2)
    old, new = Additions(1, {1: first, 2: second}), Additions(2, {3: second})

    assert old.joined(new) == new.joined(old) == Additions(2, {2: second, 3: second})


def test_merged_additions_are_remembered_until_the_client_has_their_replies() -> None:
    additions = MergedAdditions()

    additions.add(b"client", first=1, numbers=[1, 3, 5])
    additions.add(b"client", first=3, numbers=[6])
    additions.add(b"client", first=1, numbers=[2, 8])  # an old delta is merged late

    assert additions.first(b"client") == 3
    assert [number for number in range(10) if additions.has(b"client", number)] == [3, 5, 6, 8]


def test_state_remembers_a_limited_range_of_additions_of_a_client() -> None:
    additions = MergedAdditions()

    additions.add(b"client", first=0, numbers=[0, 1, MAX_UNACKNOWLEDGED])

    assert (additions.first(b"client"), additions.has(b"client", 1)) == (1, True)


def test_client_with_the_oldest_merge_is_forgotten_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(delta_module, "MAX_CLIENTS", 2)
    additions = MergedAdditions()

    for client in b"busy", b"idle", b"busy", b"new":
        additions.add(client, first=1, numbers=[1])

    assert [additions.has(client, 1) for client in (b"busy", b"idle", b"new")] == [True, False, True]
