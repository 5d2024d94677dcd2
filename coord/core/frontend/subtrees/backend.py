"""The interface of a backend, which decides how the znodes of a subtree are read and written.

There are two kinds of backends:

* A backend *without data of its own* only decides when a read is answered. Its znodes are in the tree, and the log
  writes them.
* A backend *with data of its own* also shows its znodes through a `View`, and serves the writes to them.

The frontend applies its rules to both kinds (`coord.core.frontend.subtrees.mounted`): ACLs, the order of replies, the
limits for requests, replies and watches, and the `RequestListener`. The frontend also answers all read requests from
the view. A backend with data of its own is responsible for the durability of that data, for its size, and for firing
watches when it changes.

ACLs live in the tree. A znode that only a backend has gets the ACL of its nearest ancestor in the tree, and a create
that asks for another ACL is refused.
"""

from enum import Enum, auto
from typing import Protocol

from coord.core.frontend.reply import Reply
from coord.core.frontend.request import Caller, Request, RequestRefused, build_refusal
from coord.core.frontend.subtrees.view import View
from coord.core.state.znodes.acl import CREATE, DELETE, OPEN, Acl, is_stored_as, permits
from coord_protocol.errors import Code
from coord_protocol.paths import is_valid_path, parent_of
from coord_protocol.records import INHERITED_ACL


class ReadPlan(Enum):
    """When a read of a backend's znodes is answered."""

    NOW = auto()
    """As soon as the earlier requests of the connection are answered."""

    AFTER_QUORUM_ROUND = auto()
    """When this server has applied all entries that are committed now."""

    ELSEWHERE = auto()
    """Not by this server. The connection is closed, and the client tries another server."""


class Backend(Protocol):
    """The replication scheme of a subtree. `coord.core.assembly` mounts it."""

    view: View
    """The znodes as clients see them."""

    has_own_data: bool
    """Whether writes go to `serve` instead of into the log. Such a backend also serves clients in read-only mode."""

    def reads_like_plain_tree(self) -> bool:
        """Return whether a read that arrives now needs no rule of this backend, neither `plan_read` nor a gate."""
        return False

    def plan_read(self) -> ReadPlan:
        """Return when a read that arrives now is answered."""
        return ReadPlan.NOW

    def accepts_writes(self, caller: Caller) -> bool:
        """Return whether this server can serve a write now. If not, the client is sent to another server."""
        return True

    def serve(self, request: Request, reply: Reply) -> None:
        """Serve a write; `coord.core.frontend.reply` has the rules for handlers.

        The frontend has checked that the client's session is alive, that the path is valid, and that the ACL permits
        the write. The znode exists in the view; for a create or a delete, only its parent is known to exist.
        """
        raise AssertionError("a backend with data of its own must implement `serve`")


def check_permission(view: View, caller: Caller, path: str, permission: int) -> None:
    """Raise `RequestRefused` unless a client may write to a znode. `Operation.permission` describes `permission`."""
    if not is_valid_path(path):
        raise RequestRefused(Code.BAD_ARGUMENTS)
    znode = view.find(parent_of(path) if permission in (CREATE, DELETE) else path)
    if znode is None:
        raise RequestRefused(Code.NO_NODE)
    if not permits(znode.acl, permission, caller.identities):
        raise RequestRefused(Code.NO_AUTH)


def check_inherited_acl(caller: Caller, requested: Acl, inherited: Acl) -> None:
    """Raise `RequestRefused` if a client asks for another ACL than the ACL that a new znode inherits. Only the log
    stores ACLs, so the requested ACL would be lost. The open ACL asks for nothing."""
    if requested == INHERITED_ACL and caller.has_extensions:
        return
    if requested != OPEN and not is_stored_as(requested, caller.identities, inherited):
        text = (
            "in this subtree, a new znode gets the ACL of its parent, which differs from the requested ACL or the"
            " client's default ACL: give the parent that ACL, or accept the parent's ACL by asking for the open ACL"
        )
        raise build_refusal(caller, text, Code.INVALID_ACL)
