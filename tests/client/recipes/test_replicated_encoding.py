"""States and commands are restored exactly, and other types are refused at once."""

import re
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag, auto
from functools import cached_property
from pathlib import Path
from typing import Any, Literal, NamedTuple, NewType
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import anyio
import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from coord_client.recipes.replicated._formats import TypedStates
from coord_client.recipes.replicated._machine import Program


class Colour(Enum):
    RED = auto()


class Right(Flag):
    READ = auto()
    WRITE = auto()


@dataclass(frozen=True, slots=True)
class Point:
    x: float = 0.0
    tags: tuple[str, ...] = ()


@dataclass
class Node:
    next: "Node | None" = None
    items: list[int] = field(default_factory=list)


@dataclass
class Box:
    """The tests put any value into its fields: the encoding follows the values."""

    first: Node | Point | Colour | Right | list[int] = field(default_factory=list)
    second: Node | list[int] = field(default_factory=Node)


async def restored(*values: Any) -> Any:
    states = TypedStates(Box)
    encoded = await states.encode(Box(*values), is_strict=True)
    copy = await states.decode(encoded.data)
    assert await states.encode(copy, is_strict=True) == encoded
    return copy


ZONES = [None, UTC, timezone(timedelta(hours=1), "CET"), timezone(timedelta(seconds=-1)), ZoneInfo("Europe/Berlin")]
keys = st.one_of(
    *(st.none(), st.booleans(), st.integers(), st.text(), st.binary(), st.uuids(), st.dates(), st.timedeltas()),
    st.datetimes(timezones=st.sampled_from(ZONES)),
    st.times(timezones=st.sampled_from(ZONES)),
    st.sampled_from([Colour.RED, Right(0), Right.READ | Right.WRITE, Point(), Point(1, ("a",))]),
)
values = st.recursive(
    keys | st.floats() | st.decimals(),
    lambda inner: st.one_of(
        *(st.lists(inner).map(kind) for kind in (list, tuple, deque)),
        *(st.dictionaries(keys, inner).map(kind) for kind in (dict, OrderedDict)),
        st.builds(Node, inner, inner),
    ),
    max_leaves=10,
)


@given(values)
def test_any_supported_value_is_restored(value: Any) -> None:
    assert repr(trio.run(restored, value).first) == repr(value)


@pytest.mark.parametrize(
    "value",
    [
        [Point(0), Point(-0.0), Point(False), Point(0.0)],
        [Decimal("1.10"), 1, 1.0, True, float("nan"), "\ud83d\ude00\n"],
        datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")),
        {"b": 1, "a": 2, (1, 2): 3},
        [deque([1], maxlen=2), deque(maxlen=0), Counter(a=0, b=-1)],
        ["ref", 0],
        (tuple(range(2500)), dict.fromkeys(range(2500)), list(range(2000))),
    ],
    ids=["equal to the default", "equal values", "time zone", "order", "options", "like a token", "several lines"],
)
async def test_value_keeps_what_a_comparison_ignores(value: Any) -> None:
    assert repr((await restored(value)).first) == repr(value)


@pytest.mark.parametrize("items", [[], [1]], ids=["equal to the default", "other"])
async def test_object_in_two_places_stays_one_object(items: list[int]) -> None:
    copy = await restored(items, items)
    assert copy.first is copy.second

    copy = await restored(items, Node(items=items))
    assert copy.first is copy.second.items

    copy = await restored([Node(), Node()])
    assert copy.first[0].items is not copy.first[1].items


async def test_ring_that_is_deeper_than_the_stack_is_restored() -> None:
    first = last = Node()
    for _ in range(2999):
        first = Node(first)
    last.next = first

    node = begin = (await restored(first)).first
    for _ in range(3000):
        node = node.next
    assert node is begin is not begin.next


async def test_other_tasks_run_while_a_nested_state_is_converted() -> None:
    states, turns = TypedStates(Box), 0
    tenants: Any = {tenant: {user: [Point(1)] * 20 for user in range(20)} for tenant in range(50)}

    async def count() -> None:
        nonlocal turns
        while True:
            await anyio.lowlevel.checkpoint()
            turns += 1

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(count)
        await states.decode((await states.encode(Box(tenants), is_strict=False)).data)
        tasks.cancel_scope.cancel()

    assert turns >= 40


class Pair(NamedTuple):
    left: int


@dataclass
class Caching:
    @cached_property
    def total(self) -> int:
        return 0


async def program_for(state: Any = int, command: Any = int) -> Program:
    def apply(self: object, command: object) -> None: ...

    apply.__annotations__["command"] = command
    kind = make_dataclass("State", [("value", state, field(default=0))], namespace={"apply": apply})
    return await Program.read("/state", kind, None, None)


@pytest.mark.parametrize(
    ("annotation", "replacement"),
    [
        (set[str], "dict[T, None]"),
        (dict[str, list[frozenset[int]] | None], "dict[T, None]"),
        (defaultdict[str, int], "setdefault"),
        (dict, "dict[K, V]"),
        (Sequence[int], "list[T]"),
        (Pair, "frozen dataclass"),
        (dict[str, Any], "union"),
        (Path, "str"),
    ],
    ids=str,
)
async def test_unsupported_type_is_refused_with_its_field_and_a_replacement(annotation: Any, replacement: str) -> None:
    with pytest.raises(TypeError, match=rf"State\.value .*use .*{re.escape(replacement)}"):
        await program_for(state=annotation)
    with pytest.raises(TypeError, match=rf"Put\.value .*use .*{re.escape(replacement)}"):
        await program_for(command=make_dataclass("Put", [("value", annotation)]))


async def test_documented_types_are_accepted_but_a_cached_property_is_not() -> None:
    await program_for(state=tuple[bytes, Decimal, UUID, date, time, datetime, timedelta, Counter[str], deque[Node]])
    with pytest.raises(TypeError, match=r"Caching\.total"):
        await program_for(state=Caching)


Cents = NewType("Cents", int)


@dataclass
class SpecialNode(Node):
    pass


@pytest.mark.parametrize(
    ("annotation", "fitting", "other"),
    [
        (Cents, 1, "1"),
        (int, 1, True),
        (float, 1, None),
        (date, date.min, datetime(2026, 1, 1, tzinfo=UTC)),
        (Literal["a", Colour.RED], Colour.RED, "b"),
        (dict[str, int], {"a": 1}, {1: "a"}),
        (tuple[int, str], (1, "a"), (1,)),
        (list[int] | list[str], ["a"], ["a", 1]),
        (Node, Node(Node(items=[1])), Node(SpecialNode())),
    ],
    ids=str,
)
async def test_command_must_fit_its_annotation(annotation: Any, fitting: Any, other: Any) -> None:
    program = await program_for(command=annotation)

    assert program.encode_command(fitting)[1] == fitting
    with pytest.raises(TypeError):
        program.encode_command(other)


@dataclass
class Pay:
    cents: int
    key: UUID = field(default_factory=uuid4)

    def __post_init__(self) -> None:
        self.cents *= 100


async def test_decoding_runs_no_code_of_the_class() -> None:
    command = Pay(2)

    assert (await program_for(command=Pay)).encode_command(command)[1] == command


class Alarm(Enum):
    RED = auto()


async def test_members_of_two_enums_have_different_digests() -> None:
    kind = make_dataclass("State", [("light", Colour | Alarm)])
    one, other = [await TypedStates(kind).encode(kind(light), is_strict=True) for light in (Colour.RED, Alarm.RED)]

    assert one.digest.difference(other.digest)
