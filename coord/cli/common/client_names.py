"""The name under which all commands show a client."""

from coord.cli.common.znode_documents import format_id
from coord_protocol.extensions.history import Actor


def format_client(owner: Actor, stored_name: str = "") -> str:
    """Return the name of a client: the name that it has stored in its znode, or else the name of its session or lease.

    Only coord's clients name their sessions. Other clients get the id that `coord session list` shows.

    >>> format_client(Actor(26, "session", "web-1:4711", "10.0.0.7"))
    'web-1:4711'
    >>> format_client(Actor(26, "session", "", "10.0.0.7"))
    '10.0.0.7 0x1a'
    """
    return stored_name or owner.name or f"{owner.address or owner.kind} {format_id(owner.id)}"
