"""Rules for the system znodes: /zookeeper and everything below it.

No quota applies to system znodes, and their data affects other clients, so `refusal` checks every create, write and
delete, and allows only znodes that have a meaning. For the subtree /app, these are:

    /zookeeper/policy/app                  its policy (`coord.core.state.subtrees.policies`), or no data
    /zookeeper/quota/app                   no data
    /zookeeper/quota/app/zookeeper_limits  its quota (`coord.core.state.znodes.quotas`)
    /zookeeper/quota/app/zookeeper_stats   its usage

A client needs ADMIN permission on /app to change them, or on the nearest ancestor if /app does not exist. The ACLs of
the system znodes apply in addition. Only the administrators of the root can choose the ACL of a system znode. A system
znode that another client creates gets the ACL of its parent, so no tenant can lock out the administrator of a subtree.

The administrator of /app/jobs may have no permission on /app, and then cannot create /zookeeper/policy/app. Therefore a
create also creates the missing parents (`missing_parents`). The cluster deletes these parents when they are empty.

Only operators change the records of applications, /zookeeper/apps/NAME (`coord.core.state.znodes.applications`).
"""

from collections.abc import Mapping
from typing import Final

from coord.core.state.subtrees.policies import is_policy_path, policy_in
from coord.core.state.znodes.acl import ADMIN, SUPER, Identity, permits
from coord.core.state.znodes.quotas import LIMITS, QUOTA_PATH, STATS, is_quota_text
from coord.core.state.znodes.tree import Tree
from coord.core.state.znodes.znode import APPS_PATH, ROOT, SYSTEM_ROOT, Znode
from coord_protocol.errors import Code
from coord_protocol.paths import is_valid_path, parent_of
from coord_protocol.policies import MAX_SUBTREE_DEPTH, MAX_SUBTREE_LENGTH, POLICY_PATH, Policy

MAX_SYSTEM_ZNODES: Final = 4000
"""Maximum number of znodes below /zookeeper/policy, and also below /zookeeper/quota, where a quota takes three znodes.
Half of this number is reserved for the administrators of the root, so that a tenant cannot use up the znodes that its
own quota would need."""

Identities = tuple[Identity, ...]


def is_system_path(path: str) -> bool:
    """Return whether a path is /zookeeper or below it.

    >>> is_system_path("/zookeeper"), is_system_path("/zookeeper/quota"), is_system_path("/zookeepers")
    (True, True, False)
    """
    return path == SYSTEM_ROOT or path.startswith("/zookeeper/")


def parse_subtree(path: str) -> str | None:
    """Return the subtree whose policy or quota a system znode belongs to, or None if the path has no meaning. The
    result is the root for the parents of all policies and quotas, and for the records of applications.

    >>> [parse_subtree(f"/zookeeper{path}") for path in ("/policy/a", "/quota/a/zookeeper_stats", "/policy", "/mine")]
    ['/a', '/a', '/', None]
    """
    if path in (SYSTEM_ROOT, POLICY_PATH, QUOTA_PATH, APPS_PATH) or parent_of(path) == APPS_PATH:
        return ROOT
    if is_policy_path(path):
        subtree = path.removeprefix(POLICY_PATH)
    elif path.startswith(f"{QUOTA_PATH}/"):
        subtree = (parent_of(path) if path.endswith((LIMITS, STATS)) else path).removeprefix(QUOTA_PATH)
        # A limits or stats znode cannot have children.
        if f"{LIMITS}/" in f"{subtree}/" or f"{STATS}/" in f"{subtree}/":
            return None
    else:
        return None
    is_short = len(subtree) <= MAX_SUBTREE_LENGTH and subtree.count("/") <= MAX_SUBTREE_DEPTH
    return subtree if subtree and is_short and not is_system_path(subtree) else None


def has_meaning(path: str, data: bytes | None) -> bool:
    """Return whether a client may store this data in a system znode."""
    subtree = parse_subtree(path)
    if subtree is None:
        return False
    if not data or parent_of(path) == APPS_PATH:
        return True
    if is_policy_path(path):
        return subtree != ROOT and policy_in(data) is not None
    return path.endswith((LIMITS, STATS)) and is_quota_text(data)


def administers(znodes: Mapping[str, Znode], subtree: str, identities: Identities) -> bool:
    """Return whether a session has ADMIN permission on the root of a subtree, or on its nearest existing ancestor."""
    while subtree not in znodes:
        subtree = parent_of(subtree)
    return permits(znodes[subtree].acl, ADMIN, identities)


def refusal(tree: Tree, identities: Identities, path: str, data: bytes | None) -> Code | None:
    """Return the error code if a session may not create, write or delete the system znode `path`; otherwise None.

    `data` is the znode's new data; None for a delete.
    """
    subtree = parse_subtree(path)
    if not administers(tree.znodes, subtree or ROOT, identities):
        return Code.NO_AUTH
    if parent_of(path) == APPS_PATH and SUPER not in identities:
        return Code.NO_AUTH
    if not has_meaning(path, data):
        return Code.BAD_ARGUMENTS
    assert subtree is not None, "a znode with a meaning belongs to a subtree"
    if subtree == ROOT:
        return None

    if path not in tree.znodes:
        count = tree.descendants(POLICY_PATH if is_policy_path(path) else QUOTA_PATH)
        is_root_administrator = administers(tree.znodes, ROOT, identities)
        max_count = MAX_SYSTEM_ZNODES if is_root_administrator else MAX_SYSTEM_ZNODES // 2
        if count >= max_count:
            return tree.refuse("there are too many policies or quotas; see `coord policy list` and `coord quota list`")

    if is_policy_path(path):
        assert tree.indexes.policies is not None, "the parent of all policies exists"
        return tree.indexes.policies.find_conflict(subtree, policy_in(data) or Policy(), tree.handed_over)
    return None


def missing_parents(znodes: Mapping[str, Znode], identities: Identities, path: str) -> list[str]:
    """Return the parents that a create of `path` creates first, from the top down. The list is empty unless `path` is a
    system znode of a subtree that the session administers."""
    subtree = parse_subtree(path)
    if subtree is None or not is_valid_path(path) or not administers(znodes, subtree, identities):
        return []
    missing = []
    while (path := parent_of(path)) not in znodes:
        missing.append(path)
    return missing[::-1]
