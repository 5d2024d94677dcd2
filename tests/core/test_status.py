"""Status documents of other releases, and invalid ones."""

import json
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.core.status import (
    EventKind,
    FeatureLevelStatus,
    OperatorSocketAddress,
    Role,
    ServerEvent,
    decode_status,
    encode_json,
)
from coord_protocol.errors import MarshallingError
from tests import statuses

STATUS = replace(
    statuses.LEADER,
    feature_level=FeatureLevelStatus(active=1, known=2, waits_for=(2, 3)),
    events=(ServerEvent(id=1, at_ms=5, what=EventKind.ELECTION, text="member 1 leads term 7", why=""),),
    operator_socket=OperatorSocketAddress(path="/proc/1/fd/7", name="/tmp/coord-1/operators"),
)
JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=5,
)


def document(**changes: Any) -> dict[str, Any]:
    decoded: dict[str, Any] = json.loads(encode_json(STATUS))
    return decoded | changes


def test_status_is_decoded_as_it_was_encoded() -> None:
    assert decode_status(encode_json(STATUS)) == STATUS


def test_status_of_earlier_release_has_defaults() -> None:
    earlier = document()
    del earlier["lease_znodes"], earlier["operator_socket"]

    status = decode_status(json.dumps(earlier))

    assert status == replace(STATUS, lease_znodes=0, operator_socket=None)


def test_unknown_keys_and_words_of_later_release_are_accepted() -> None:
    later = document(role="witness", weather={"is": "fine"})
    later["members"]["1"]["rack"] = 7

    assert decode_status(json.dumps(later)) == replace(STATUS, role=Role.UNKNOWN)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "Expecting value"),
        ("[" * 100_000, "status document: "),  # the words for too deep nesting depend on the version of Python
        ("{}", "missing required field `member`"),
        (json.dumps([document()]), "Expected `object`"),
        (json.dumps(document(term="7")), r"Expected `int`.*\$.term"),
        (json.dumps(document(term=True)), r"Expected `int`.*\$.term"),
        (json.dumps(document(term=1 << 64)), "18446744073709551616 is out of range"),
        (json.dumps(document(uptime_s=1e300)), r"1e\+300 is out of range"),
        (json.dumps(document(uptime_s=float("nan"))), "NaN is out of range"),
        (json.dumps(document(members={"x": {}})), r"\$.members"),
        (json.dumps(document(snapshot={"index": 7})), r"`bytes`.*\$.snapshot"),
        (json.dumps(document(events=[{"id": None}])), r"\$.events\[0\].id"),
    ],
)
def test_invalid_status_is_refused_with_the_key(text: str, problem: str) -> None:
    with pytest.raises(MarshallingError, match=problem):
        decode_status(text)


@pytest.mark.ci
@given(key=st.sampled_from(sorted(document())), value=JSON)
def test_any_value_is_accepted_or_refused(key: str, value: Any) -> None:
    with suppress(MarshallingError):
        decode_status(json.dumps(document(**{key: value})))
