"""Read the policies of a subtree as they were at one moment. Policy znodes are outside of every chroot."""

from coord.admin.history.pages import HistoryReader, Selection
from coord.admin.history.point_in_time import require_complete
from coord.admin.history.results import Moment, PastChange
from coord.admin.policies import read_related_policies
from coord_client import Client
from coord_client._session.chroot import Chroot
from coord_protocol.extensions.history import HistoryScope
from coord_protocol.paths import is_within
from coord_protocol.policies import POLICY_PATH, Policy, parse_policy, policy_path, subtrees_containing
from coord_protocol.records import EventType


async def read_past_policies(client: Client, server_path: str, at: Moment) -> dict[str, Policy]:
    """Return the result of `read_related_policies` at the moment `at`. Raises `HistoryCompacted` and `NoAuth`."""
    policies = await read_related_policies(client.session, server_path)
    outermost = subtrees_containing(server_path, depth=1)
    if not outermost:  # the path is too long to have a policy
        return policies

    def undo(change: PastChange) -> None:
        subtree = change.path.removeprefix(POLICY_PATH)
        is_related = is_within(subtree, server_path) or is_within(server_path, subtree)
        if change.type is EventType.NONE or not is_related:
            return
        if change.old is not None and change.old.data:
            policies[subtree] = parse_policy(change.old.data.decode())
        else:
            policies.pop(subtree, None)

    reader = HistoryReader(client, chroot=Chroot())
    moment = await reader.resolve_bound("/", "at", at)
    selection = Selection(policy_path(outermost[0]), HistoryScope.SUBTREE)
    coverage = await reader.read(selection, undo, newest=client.session.lineage.zxid, since=moment)
    require_complete(server_path, coverage)
    return policies
