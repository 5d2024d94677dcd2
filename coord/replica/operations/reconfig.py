"""Parse ZooKeeper's format for membership changes into a `MembersChange`.

  server.4=db4.example:2281:3888:participant;db4.example:2181

describes member 4: its address for other members, a second port that only ZooKeeper needs, its role (`participant`, the
default, or `observer`), and its address for clients (a port alone means 0.0.0.0).
"""

import re

from coord.frontend.request import RequestRefused
from coord.raft.types import MemberId
from coord.tree.members import Joining, MembersChange
from coord_protocol.errors import Code
from coord_protocol.requests import ReconfigRequest

_SERVER = re.compile(
    r"server\.(?P<member>[1-9][0-9]{0,8})=(?P<host>\[[^\]]+\]|[^:;\[\]]+):(?P<peer>[0-9]{1,5}):(?P<election>[0-9]{1,5})"
    r"(?::(?P<part>participant|observer))?(?:;(?P<client>(?:(?:\[[^\]]+\]|[^:;\[\]]+):)?[0-9]{1,5}))?"
)

_is_member = re.compile(r"[0-9]{1,10}").fullmatch


def change_of(request: ReconfigRequest) -> MembersChange:
    """Parse a `reconfig` request. Raises `RequestRefused` with BadArguments."""
    joining, leaving, whole = request.joining or "", request.leaving or "", request.new_members or ""
    if whole and (joining or leaving):
        raise _refusal("give either a complete new list of servers, or servers that join and leave")
    if not (whole or joining or leaving):
        raise _refusal("no server joins or leaves")
    return MembersChange(
        tuple(_joining(text) for text in _items(whole or joining)),
        tuple(_leaving(text) for text in _items(leaving)),
        request.config_id,
        bool(whole),
    )


def _items(text: str) -> list[str]:
    """Split a list at commas or, as in /zookeeper/config, at newlines. The line with the version is skipped.

    >>> _items("server.1=a:1:2, server.2=b:1:2\\nversion=1a")
    ['server.1=a:1:2', 'server.2=b:1:2']
    """
    items = [item.strip() for item in re.split(r"[,\n]", text)]
    return [item for item in items if item and not item.startswith("version=")]


def _joining(text: str) -> Joining:
    found = _SERVER.fullmatch(text)
    if found is None or any(int(found[port]) > 65535 for port in ("peer", "election")):
        raise _refusal(f"{text[:100]!r} is not server.ID=HOST:PORT:PORT[:participant|observer][;[HOST:]PORT]")
    client = found["client"] or ""
    return Joining(
        MemberId(int(found["member"])),
        f"{found['host']}:{found['peer']}",
        found["part"] == "observer",
        f"0.0.0.0:{client}" if client.isdecimal() else client,
        found["election"],
    )


def _leaving(text: str) -> MemberId:
    if not _is_member(text):
        raise _refusal(f"{text[:100]!r} leaves: the number of a member was expected")
    return MemberId(int(text))


def _refusal(text: str) -> RequestRefused:
    return RequestRefused(Code.BAD_ARGUMENTS, text)
