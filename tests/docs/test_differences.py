"""The table of differences from ZooKeeper has each difference that a comparison with a real ZooKeeper tolerates."""

import re
from typing import Final

from tests.differential import known
from tests.differential.connection_cases import DIFFERENT
from tests.docs.reader import ROOT
from tests.foreign import known as foreign

TOPICS: Final = {
    "handshake above 1 KiB": "size of a handshake",
    "zkcli/znodes": "children of `/zookeeper`",
    "zxids are other numbers": "zxids",
    "children and identities are sorted": "order of children, identities and events of a closed session",
    "events of a session that is closed are sorted": "order of children, identities and events of a closed session",
    "when a container ends, or a TTL": "search for empty containers and expired TTLs",
    "createContainer without its flag": "`createContainer` without the container flag",
    "requests right behind a setACL": "requests directly behind a `setACL`",
    "no event without READ": "`setWatches` for a znode that the client may not read",
    "an error has no body": "error reply to a `multiRead`",
    "sync echoes emoji as they came": "reply to a `sync` of a path with an emoji",
    "multis and pipelines below a hard quota": "writes that arrive together below a hard quota",
    "a hard quota that is more than full": "smaller data below an exceeded hard quota",
    "a quota's limits that are created again": "usage of a quota that is created again",
    "shortest timeout": "default range of session timeouts",
    "a longer session": "default range of session timeouts",
    "zxid from the future": "client that has seen a newer zxid than the cluster",
    "a zxid from the future": "client that has seen a newer zxid than the cluster",
    "passwords": "password of a session",
    "owner after a wrong password": "wrong password for a session",
    "a wrong password disturbs no client": "wrong password for a session",
    "auth, sasl and unknown opcodes behind others": "replies to `auth`, SASL and unknown opcodes",
    "auth or sasl that does not decode": "`auth` or SASL request that cannot be decoded",
    "digest credentials without a colon": "`digest` credentials without a colon",
}
"""The topic of the table's row for each tolerated difference."""

NOT_FROM_3_9: Final = {
    "an event carries its zxid",
    "odd flags of a create in a multi",
    "one path, watches of two modes",
    "addresses of IPv6 in an ACL",
    "exists asks for READ",
    "no watch without READ",
    "checkWatches finds those of others",
    "checkWatches takes any path",
    "create2 in a multi answers with a Stat",
    "what the root says",  # an effect of the test, whose sequences share one server
}
"""Differences from the reference, ZooKeeper 3.8, that are no differences from ZooKeeper 3.9."""


def test_each_tolerated_difference_has_a_row() -> None:
    page = (ROOT / "coord/docs/reference/differences.md").read_text().partition("## Every known difference")[2]
    rows = re.findall(r"^\| \w+ \| (.+?) \|", page, re.MULTILINE)
    tolerated = {
        *known.MASKED,
        *known.AVOIDED,
        *(each.name for each in known.KNOWN),
        *DIFFERENT,
        *(each.scenario for each in foreign.KNOWN),
    }

    assert tolerated == TOPICS.keys() | NOT_FROM_3_9
    assert set(TOPICS.values()) <= set(rows)
