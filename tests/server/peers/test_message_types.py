"""Rules for the classes of the messages between members. These tests find a new class or field by themselves."""

from collections.abc import Iterator
from typing import Annotated, Any, get_args

import pytest
from msgspec import Meta, defstruct, inspect, msgpack

from coord.core.raft.types import MemberId, WireStruct
from coord.core.replica.messages import PeerMessage
from coord.server.peers.codec import decode_frame, encode_frame
from coord_protocol.frames import frame
from tests.server.peers.frames import EXAMPLES, checked, example

CLASSES = get_args(PeerMessage)

LIMITED_BY_THE_FRAME = {
    "Addition.change",
    "Addition.path",
    "Additions.unacknowledged",
    "DeltaChanges.additions",
    "DeltaChanges.entries",
    "Highest.value",
    "Sum.added",
    "Sum.subtracted",
    "Text.replaced",
    "Text.texts",
    "Text.writer",
}
"""The content of CRDT deltas, which is also a format of the log and the disk. A member must be able to pass on each
delta that it has stored. So these fields may have any integer of msgpack, and any length that fits into a frame."""


def unlimited_fields(type_: inspect.Type, name: str = "") -> Iterator[str]:
    """Yield the names of the fields within a type that lack a limit. A type that is not listed here has no limit."""
    match type_:
        case inspect.StructType() | inspect.NamedTupleType():
            for field in type_.fields:
                yield from unlimited_fields(field.type, f"{type_.cls.__name__}.{field.name}")
        case inspect.UnionType(types=items) | inspect.TupleType(item_types=items):
            for item in items:
                yield from unlimited_fields(item, name)
        case inspect.CollectionType():
            yield from unlimited_fields(type_.item_type, name)
            if type_.max_length is None:
                yield name
        case inspect.DictType():
            yield from unlimited_fields(type_.key_type, name)
            yield from unlimited_fields(type_.value_type, name)
            if type_.max_length is None:
                yield name
        case inspect.IntType():
            if (type_.ge is None and type_.gt is None) or (type_.le is None and type_.lt is None):
                yield name
        case inspect.BytesType() | inspect.StrType():
            if type_.max_length is None:
                yield name
        case inspect.BoolType() | inspect.EnumType():
            pass
        case _:
            yield name


def test_each_field_has_limits() -> None:
    assert set(unlimited_fields(inspect.type_info(PeerMessage))) == LIMITED_BY_THE_FRAME


@pytest.mark.parametrize(
    "type_",
    [MemberId, Annotated[int, Meta(ge=0)], float, bytes, Any, list[bool], Annotated[list[str], Meta(max_length=1)]],
)
def test_field_without_limits_is_found(type_: Any) -> None:
    new = defstruct("New", [("field", type_)])

    assert set(unlimited_fields(inspect.type_info(new))) == {"New.field"}


def test_each_class_with_a_tag_is_decoded_and_has_its_own_tag() -> None:
    tagged = {class_ for class_ in WireStruct.__subclasses__() if class_.__struct_config__.tag is not None}

    assert tagged == set(CLASSES)
    assert len({class_.__struct_config__.tag for class_ in tagged}) == len(CLASSES)


@pytest.mark.parametrize("class_", CLASSES)
def test_format_is_unchanged(class_: type[WireStruct]) -> None:
    """A member of the previous release would misread another tag, or another order of the fields."""
    _, fields = EXAMPLES[class_.__name__]
    content = checked(msgpack.encode([example(class_.__name__)]))

    (message,) = decode_frame(content)

    assert type(message) is class_
    assert class_.__struct_fields__ == tuple(fields)
    assert encode_frame([message]) == frame(content)
