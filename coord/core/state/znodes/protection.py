"""The command that writes a znode only if its ACL protects the data as the client has asked."""

from coord.core.state.log.command_bodies import PutProtected, requested_acl
from coord.core.state.log.commands import PERSISTENT
from coord.core.state.outcomes import Created
from coord.core.state.znodes.acl import WRITE, permits
from coord.core.state.znodes.transaction import Transaction
from coord.core.state.znodes.znode import Znode
from coord.core.state.znodes.znode_operations import choose_acl
from coord_protocol.acls import is_within_acl
from coord_protocol.errors import Code
from coord_protocol.paths import parent_of


def put_protected(transaction: Transaction, body: PutProtected) -> Znode | Code:
    """Apply putProtected: see `PutProtectedRequest`."""
    identities = transaction.session.identities
    transaction.tree.indexes.note_access(body.path)
    requested = requested_acl(body.acl)
    acl = choose_acl(transaction.tree, transaction.session, parent_of(body.path), requested)
    if acl is None:
        return Code.INVALID_ACL

    old = transaction.tree.znodes.get(body.path)
    if old is not None:
        if not permits(old.acl, WRITE, identities):  # first, so that only a writer learns about the ACL
            return Code.NO_AUTH
        if not is_within_acl(old.acl, acl):
            return Code.BAD_VERSION

    if body.ttl_ms:
        return transaction.put_ttl(body.path, body.data, requested, body.ttl_ms)
    if old is not None:
        return transaction.set_data(body.path, body.data)
    created = transaction.create(body.path, body.data, requested, PERSISTENT)
    return created.znode if isinstance(created, Created) else created
