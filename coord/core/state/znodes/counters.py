"""Additions to the number in a znode's data, as operations of a multi."""

from coord.core.state.log import command_bodies as bodies
from coord.core.state.outcomes import Outcome
from coord.core.state.znodes import znode_operations
from coord.core.state.znodes.acl import DELETE, permits
from coord.core.state.znodes.system import is_system_path
from coord.core.state.znodes.transaction import Transaction
from coord.core.state.znodes.znode import ROOT
from coord_protocol.errors import Code
from coord_protocol.extensions.znodes import MAX_NUMBER_LENGTH, UNSPECIFIED_TTL
from coord_protocol.paths import parent_of
from coord_protocol.requests import ANY_VERSION


def add(transaction: Transaction, addition: bodies.Add) -> Outcome:
    """Apply add: see `AddRequest`."""
    tree = transaction.tree
    if refusal := znode_operations.check(tree, transaction.session, addition.path, ANY_VERSION):
        return refusal

    has_expired = tree.znodes[addition.path].remaining_ms(tree.clock_ms) == 0
    return _write_sum(transaction, addition, has_expired=has_expired)


def add_with_ttl(transaction: Transaction, addition: bodies.AddWithTtl) -> Outcome:
    """Apply addWithTTL: see `AddWithTTLRequest`."""
    tree = transaction.tree
    path = addition.path
    if refusal := znode_operations.check(tree, transaction.session, path, ANY_VERSION):
        return refusal

    # An expired counter counts as missing, so that the outcome does not depend on the scan that deletes its znode.
    znode = tree.znodes[path]
    remaining_ms = znode.remaining_ttl_ms(tree.clock_ms)
    if addition.ttl_ms == UNSPECIFIED_TTL and remaining_ms > 0:
        return Code.NODE_EXISTS

    outcome = _write_sum(transaction, addition, has_expired=remaining_ms == 0)
    ttl_ms = max(0, addition.ttl_ms)
    if type(outcome) is Code or ttl_ms == znode.ttl_ms:
        return outcome

    if not znode.ttl_ms:  # a TTL deletes the znode, so the session must be allowed to delete it
        if znode.owner or path == ROOT or is_system_path(path):
            return Code.NODE_EXISTS
        if not permits(tree.znodes[parent_of(path)].acl, DELETE, transaction.session.identities):
            return Code.NO_AUTH
    transaction.set_ttl(path, ttl_ms)
    return outcome


def _write_sum(transaction: Transaction, addition: bodies.Add, *, has_expired: bool) -> str | Code:
    """Write the sum, and return the previous number. Python's arithmetic and `repr` are the same on each member."""
    previous = transaction.tree.znodes[addition.path].data
    if not previous or has_expired:
        previous = addition.default.encode()

    parse_number = float if addition.is_float else int
    if len(previous) > MAX_NUMBER_LENGTH:
        return Code.MARSHALLING_ERROR
    try:
        total = repr(parse_number(previous) + parse_number(addition.amount.encode())).encode()
    except ValueError:
        return Code.MARSHALLING_ERROR
    if len(total) > MAX_NUMBER_LENGTH:
        return Code.BAD_ARGUMENTS

    outcome = transaction.set_data(addition.path, total)
    return outcome if isinstance(outcome, Code) else previous.decode()
