"""Prepares the writes with `INHERITED_ACL` for the log.

From `PROTECTION_LEVEL` on, each member finds the inherited ACL when it applies the command. A cluster that starts on
older data stays below that level until all its members have run. A refusal would stop the clients, and the open ACL
would expose their data, so the client's server finds the ACL in its own state, and the log gets the entries. That state
may lack a change of the parent's ACL that is still on its way.
"""

from typing import Final

from msgspec.structs import replace

from coord.core.frontend.request import Caller
from coord.core.state.log import command_bodies as bodies
from coord.core.state.log.command_bodies import Body, logged_acl, requested_acl
from coord.core.state.log.feature_levels import PROTECTION_LEVEL
from coord.core.state.machine import Machine
from coord.core.state.znodes.acl import OPEN, Acl, count_acl_memory, inherit
from coord.core.state.znodes.znode_operations import passes_on_acl
from coord_protocol.paths import is_valid_path, parent_of
from coord_protocol.records import INHERITED_ACL

_WITH_ACL: Final = (bodies.NewZnode, bodies.AcquireLease, bodies.SetAcl)

_ACL_BYTES_PER_OPERATION: Final = 1000
"""A write counts as one more operation for so many bytes of the entries that replace `INHERITED_ACL`. This bounds the
size of a multi, and the few entries of a usual ACL cost nothing."""


def prepare_acl(
    machine: Machine, caller: Caller, body: Body, count: int, planned: dict[str, Acl] | None = None
) -> tuple[Body, int]:
    """Return a body with the ACL that the log may have, and the number of operations that it then counts as.

    `planned` has the ACLs of the znodes that the earlier operations of the same multi create. This call adds its own.
    """
    if not isinstance(body, _WITH_ACL):
        return body, count
    is_active = machine.feature_levels.active >= PROTECTION_LEVEL

    if body.acl is INHERITED_ACL:
        if not caller.has_extensions:
            body = replace(body, acl=())  # as in ZooKeeper, the scheme is invalid
        elif not is_active:
            acl = _predict_acl(machine, body.path, planned or {})
            body = replace(body, acl=logged_acl(acl))
            count *= 1 + count_acl_memory(acl) // _ACL_BYTES_PER_OPERATION

    if planned is not None and not is_active and isinstance(body, bodies.Create):
        planned[body.path] = requested_acl(body.acl)
    return body, count


def _predict_acl(machine: Machine, path: str, planned: dict[str, Acl]) -> Acl:
    """Return the ACL that a new znode inherits from its nearest ancestor. Missing ancestors inherit the same ACL."""
    znodes = machine.znodes
    ancestor = parent_of(path)
    if not is_valid_path(ancestor):  # the log refuses the command
        return OPEN

    while ancestor not in planned and ancestor not in znodes:
        ancestor = parent_of(ancestor)
    if not passes_on_acl(znodes, ancestor):
        return OPEN
    return inherit(planned[ancestor] if ancestor in planned else znodes[ancestor].acl)
