"""Laws of merging. Any order of the members' deltas gives the same data, any grouping of their writes does, too,
and each delta counts once."""

from collections.abc import Iterable, Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.core.state.subtrees.crdt.delta import MAX_CLIENTS, Addition, Additions, Delta, DeltaId, MergedAdditions
from coord.core.state.subtrees.crdt.entries import ENTRY_OF, Entry, Write
from coord_protocol.policies import DataType
from tests.core.features.crdt.building import world_of
from tests.core.state import make

pytestmark = pytest.mark.ci

MEMBERS = (1, 2, 3)
NUMBERS = st.integers(-9, 9)
DATA = {
    DataType.COUNTER: NUMBERS.map(lambda number: b"%+d" % number),
    DataType.MAXIMUM: NUMBERS.map(lambda number: b"%d" % number),
    DataType.REGISTER: st.sampled_from([b"red", b"green", b"blue"]),
    DataType.SET: st.just(b""),
}


@st.composite
def typed_deltas(draw: st.DrawFn) -> tuple[DataType, list[Delta]]:
    """Return a type, and deltas of several members, each in the order of its numbers. The clients have seen any
    of the texts that were written before."""
    type_ = draw(st.sampled_from(DataType))
    deltas: dict[DeltaId, Delta] = {}
    numbers, written = dict.fromkeys(MEMBERS, 1), dict[str, int]()
    for count in range(1, draw(st.integers(1, 8)) + 1):
        member = draw(st.sampled_from(MEMBERS))
        numbers[member] += draw(st.booleans())
        id_ = DeltaId(member, 1, numbers[member])
        seen = {writer: last for writer, last in written.items() if draw(st.booleans())}
        delta = deltas.setdefault(id_, Delta(id_, {}, {}))
        write = Write(draw(DATA[type_]), id_.writer, id_.serial(count), seen if type_ is DataType.REGISTER else {})
        delta.entries["/m/a"] = ENTRY_OF[type_].after(delta.entries.get("/m/a"), write)
        written[id_.writer] = write.serial
    return type_, list(deltas.values())


def merge(type_: DataType, deltas: Iterable[Delta]) -> tuple[bytes | None, int]:
    """Return the data of the znode as clients see it, and its version, after merging these deltas."""
    world = world_of(type_)
    for delta in deltas:
        world.do(make.merge(delta))
    znode = world.znode("/m/a")
    return znode.data, znode.version


@given(typed_deltas(), st.data())
def test_order_of_deltas_does_not_matter(example: tuple[DataType, list[Delta]], data: st.DataObject) -> None:
    """Commutative, also for the deltas of one process: a long delta may arrive after its short successor."""
    type_, deltas = example
    assert merge(type_, data.draw(st.permutations(deltas))) == merge(type_, deltas)


@given(typed_deltas(), st.data())
def test_delta_counts_once(example: tuple[DataType, list[Delta]], data: st.DataObject) -> None:
    """Idempotent: several leaders may propose the same delta, also after later ones."""
    type_, deltas = example
    repeated = list(deltas)
    for position in data.draw(st.lists(st.integers(0, len(deltas) - 1), min_size=1, max_size=4)):
        first = repeated.index(deltas[position])
        repeated.insert(data.draw(st.integers(first + 1, len(repeated))), deltas[position])
    assert merge(type_, repeated) == merge(type_, deltas)


def entry_of(type_: DataType, writes: Sequence[Write]) -> Entry:
    entry: Entry | None = None
    for write in writes:
        entry = ENTRY_OF[type_].after(entry, write)
    assert entry is not None
    return entry


@given(st.sampled_from(DataType), st.data())
def test_grouping_of_writes_does_not_matter(type_: DataType, data: st.DataObject) -> None:
    """Associative: one member's writes give the same result in one delta or in several."""
    contents = data.draw(st.lists(DATA[type_], min_size=1, max_size=6))
    cuts = data.draw(st.sets(st.integers(1, len(contents)), max_size=3))
    results = []
    for borders in (set[int](), cuts):
        number, merged, group, last = 1, list[Delta](), list[Write](), 0
        for count, content in enumerate(contents, 1):
            id_ = DeltaId(1, 1, number)
            seen = {id_.writer: last} if last and type_ is DataType.REGISTER else {}
            group.append(Write(content, id_.writer, id_.serial(count), seen))
            last = group[-1].serial
            if count in borders or count == len(contents):
                merged.append(Delta(id_, {"/m/a": entry_of(type_, group)}, {}))
                number, group = number + 1, []
        results.append(merge(type_, merged))
    assert results[0] == results[1]


@given(st.permutations([(1, 1), (2, 1), (3, 2)]))
def test_addition_that_several_members_accepted_counts_once(order: list[tuple[int, int]]) -> None:
    """A client has sent addition 1 to two members, and addition 2 to another one."""
    deltas = [
        Delta(
            DeltaId(member, 1, 1),
            {"/m/a": entry_of(DataType.COUNTER, [Write(b"+5", f"{member}.1", 1, {})])},
            {b"client": Additions(1, {number: Addition("/m/a", 5, 1, 1)})},
        )
        for member, number in order
    ]
    assert merge(DataType.COUNTER, deltas)[0] == b"10"


def test_addition_is_remembered_for_a_limited_number_of_clients() -> None:
    additions = MergedAdditions()
    for client in range(MAX_CLIENTS):
        additions.add(b"%d" % client, 1, [1])
    assert additions.has(b"0", 1)
    additions.add(b"one more", 1, [1])
    assert not additions.has(b"0", 1)
