"""Parse ZooKeeper's format for membership changes into a `MembersChange`.

  server.4=db4.example:2281:3888:participant;db4.example:2181

describes member 4: its address for other members, a second port that only ZooKeeper needs, its role (`participant`, the
default, or `observer`), and its address for clients (a port alone means 0.0.0.0).
"""

import re

from coord.core.frontend.request import RequestRefused
from coord.core.raft.membership import MAX_MEMBER_ID
from coord.core.raft.types import MemberId
from coord.core.state.cluster.configuration import SERVER_ADDRESSES
from coord.core.state.cluster.members import Joining, MembersChange
from coord_protocol.address import MAX_PORT
from coord_protocol.errors import Code
from coord_protocol.requests import ReconfigRequest

_SERVER = re.compile(rf"(?:server\.)?(?P<member>[0-9]{{1,19}})\s*=\s*{SERVER_ADDRESSES.pattern}", re.IGNORECASE)
_is_number = re.compile(r"[-+]?[0-9]{1,19}").fullmatch
_is_skipped = re.compile(r"$|[#!]|version\s*=").match


def parse_change(request: ReconfigRequest) -> MembersChange:
    """Parse a `reconfig` request. Raises `RequestRefused` with BadArguments.

    The rules are those of ZooKeeper's `PrepRequestProcessor`: a complete list overrides the other two lists, servers
    leave before servers join, and the last line of a server counts. A change may be empty.
    """
    complete_list = request.new_members or ""
    if complete_list:
        joining_text = complete_list
        leaving_text = ""
    else:
        joining_text = request.joining or ""
        leaving_text = request.leaving or ""

    joining = {server.member: server for server in map(_parse_joining, _split_items(joining_text))}
    numbers = dict.fromkeys(map(_parse_leaving, _split_items(leaving_text)))
    leaving = [MemberId(number) for number in numbers if 0 < number <= MAX_MEMBER_ID and number not in joining]
    return MembersChange(
        tuple(joining.values()), tuple(leaving), request.config_id, bool(complete_list), is_reconfig=True
    )


def _split_items(text: str) -> list[str]:
    """Split a list at commas or, as in /zookeeper/config, at newlines. Comments and the version are skipped.

    >>> _split_items("server.1=a:1:2, server.2=b:1:2\\nversion=1a")
    ['server.1=a:1:2', 'server.2=b:1:2']
    """
    items = [item.strip() for item in re.split(r"[,\n]", text.replace("\\:", ":"))]  # Java's Properties escape colons
    return [item for item in items if not _is_skipped(item)]


def _parse_joining(text: str) -> Joining:
    """Parse one `server.ID=…` line. Raises `RequestRefused` if it is invalid."""
    found = _SERVER.fullmatch(text)
    if found is None or any(int(found[port] or 0) > MAX_PORT for port in ("peer", "election", "client")):
        raise _refusal(f"{text[:100]!r} is not server.ID=HOST:PORT:PORT[:participant|observer][;[HOST:]PORT]")
    if not 0 < int(found["member"]) <= MAX_MEMBER_ID:
        raise _refusal(f"{text[:100]!r}: give the server an id from 1 to {MAX_MEMBER_ID}")
    if int(found["peer"]) == int(found["election"]):  # ZooKeeper's parser, which Curator uses, would refuse the znode
        raise _refusal(f"{text[:100]!r}: give the server two different ports")

    return Joining(
        MemberId(int(found["member"])),
        f"{found['host']}:{found['peer']}",
        (found["part"] or "").lower() == "observer",
        f"{found['client_host'] or '0.0.0.0'}:{found['client']}" if found["client"] else "",
        found["election"],
    )


def _parse_leaving(text: str) -> int:
    if not _is_number(text):
        raise _refusal(f"{text[:100]!r} cannot be removed: expected a member id")
    return int(text)


def _refusal(text: str) -> RequestRefused:
    return RequestRefused(Code.BAD_ARGUMENTS, text)
