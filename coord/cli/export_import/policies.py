"""The policies of a copy: those that an export contains, and the writes that give them to the target.

An import writes the policy znodes in the same transaction as the other znodes. A CRDT subtree must begin as one empty
znode, so its policy follows the creation of its root, and its other znodes follow the transaction.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from coord.admin.history.past_policies import read_past_policies
from coord.admin.history.results import Moment
from coord.admin.policies import read_related_policies
from coord.admin.requests import commit_operations
from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.export_import.document import tree_order
from coord_client import OPEN_ACL_UNSAFE, Client
from coord_client._operations.policies import find_applied_policy, read_policy
from coord_protocol.errors import BadArguments, BadVersion, NoAuth, NoNode, NotEmpty
from coord_protocol.multi import Operation
from coord_protocol.paths import is_within
from coord_protocol.policies import SUBTREE_LIMITS, Policy, explain_refusal, policy_path, subtrees_containing
from coord_protocol.requests import ANY_VERSION, CheckVersionRequest, CreateMode, CreateRequest, OpCode, SetDataRequest

_REMEDY: Final = "--no-policies leaves the file's policies out"
_NOT_PERMITTED: Final = "that needs the permission `a`, and an operator if the root is closed"
_HIDDEN: Final = "it hides the subtree's policies, which --no-policies leaves out"

_NO_SUCH_VERSION: Final = -2


class PolicyChange(NamedTuple):
    """A policy that an import gives to the subtree `path`."""

    path: str
    policy: Policy
    operation: Operation

    @property
    def is_crdt(self) -> bool:
        return self.policy.type is not None


async def read_exported_policies(client: Client, root: str, at: Moment | None) -> dict[str, Policy]:
    """Return the policies below `root`, and the policy that applies to `root`, which may be that of an ancestor.

    Raises `NoAuth` if an ACL hides a policy.
    """
    session = client.session
    if not session.has_extensions:
        return {}
    server_root = session.chroot.to_server(root)
    try:
        if at is None:
            related = await read_related_policies(session, server_root)
        else:
            related = await read_past_policies(client, server_root, at)
    except NoAuth:
        raise NoAuth(root, _HIDDEN) from None

    if applied := find_applied_policy(related, server_root):
        related[server_root] = applied
    return {
        session.chroot.to_client(subtree): policy._replace(is_closed=False)
        for subtree, policy in related.items()
        if is_within(subtree, server_root)
    }


async def plan_policies(client: Client, root: str, desired: Mapping[str, Policy]) -> list[PolicyChange]:
    """Return the changes that give the file's policies to the target, those of CRDT subtrees last.

    A subtree for which the file has no policy keeps its own. Raises `Failure` if the cluster would refuse a change.
    """
    if not desired:
        return []
    session = client.session
    if not session.has_extensions:
        raise Failure(f"{min(desired)}: has a policy in the file, and ZooKeeper has none; {_REMEDY}", ExitCode.NO)

    try:
        policies = await read_related_policies(session, session.chroot.to_server(root))
    except NoAuth:
        raise NoAuth(root, _HIDDEN) from None
    changed = []
    for path in sorted(desired, key=tree_order):
        subtree = session.chroot.to_server(path)
        policy = desired[path]
        may_inherit = path == root or policy.type is not None
        is_inherited = may_inherit and find_applied_policy(policies, subtree) == policy
        if policies.get(subtree) != policy and not is_inherited:
            policies[subtree] = policy
            changed.append(path)

    changes: list[PolicyChange] = []
    for path in sorted(changed, key=lambda path: desired[path].type is not None):
        subtree = session.chroot.to_server(path)
        policy = desired[path]
        if problem := _find_conflict(policies, subtree):
            raise _build_refusal(path, policy, problem)

        exists = (await read_policy(session, subtree)).version is not None
        await _try_out(client, PolicyChange(path, policy, _build_operation(subtree, policy, exists=exists)))

        # The create of a policy znode also creates its parents.
        exists = exists or any(is_within(change.path, path) for change in changes)
        changes.append(PolicyChange(path, policy, _build_operation(subtree, policy, exists=exists)))
    return changes


def _find_conflict(policies: Mapping[str, Policy], subtree: str) -> str | None:
    """Return why `subtree` cannot have its policy among the other `policies`, or None if it can."""
    policy = policies[subtree]
    if subtree == "/":
        return "the cluster's root has no policy"
    if subtree not in subtrees_containing(subtree):
        return SUBTREE_LIMITS
    for other_subtree, other in policies.items():
        if other_subtree == subtree:
            continue
        if is_within(subtree, other_subtree) and not other.may_contain(policy):
            return f"it is inside {other_subtree} ({other})"
        if is_within(other_subtree, subtree) and not policy.may_contain(other):
            return f"it contains {other_subtree} ({other})"
    return None


def _build_operation(subtree: str, policy: Policy, *, exists: bool) -> Operation:
    data = str(policy).encode()
    if exists:
        return OpCode.SET_DATA, SetDataRequest(policy_path(subtree), data, ANY_VERSION)
    return OpCode.CREATE, CreateRequest(policy_path(subtree), data, OPEN_ACL_UNSAFE, CreateMode.PERSISTENT)


async def _try_out(client: Client, change: PolicyChange) -> None:
    """Raise `Failure` if the cluster refuses a change. A failing check ends the transaction without effect."""
    znode = policy_path(client.session.chroot.to_server(change.path))
    operations = [change.operation, (OpCode.CHECK, CheckVersionRequest(znode, _NO_SUCH_VERSION))]
    try:
        with suppress(BadVersion):
            await commit_operations(client, operations, [change.path, change.path])
        return
    except NoNode:
        if change.is_crdt and await client.exists(change.path) is None:
            return  # the import creates the root
        problem = _NOT_PERMITTED
    except NoAuth:
        problem = _NOT_PERMITTED
    except (BadArguments, NotEmpty) as error:
        problem = explain_refusal(error.code, znode)
    raise _build_refusal(change.path, change.policy, problem)


def _build_refusal(path: str, policy: Policy, problem: str) -> Failure:
    return Failure(f"{path}: cannot get the file's policy {policy}: {problem}; {_REMEDY}", ExitCode.NO)
