"""Read the data of all children of a znode, with one request for each thousand children."""

from coord_client import Client
from coord_client._operations.pages import read_children
from coord_client._operations.policies import read_policies_above, read_policy
from coord_protocol.errors import NoAuth, NotReadOnly
from coord_protocol.extensions.children import HIDDEN_MZXID
from coord_protocol.paths import is_within


async def read_children_data(client: Client, path: str) -> dict[str, bytes | None] | None:
    """Return the data of each child by its name, with None for data that an ACL hides. Raises `NoNode`.

    Return None if the caller must read the children one by one, as on ZooKeeper.
    """
    if not await _has_plain_children(client, path):
        return None
    try:
        children = await read_children(client.session, client.session.chroot.to_server(path), omits_data=False)
    except NotReadOnly:
        return None
    if children is None:
        return None
    rows = zip(children.names, children.data, children.mzxids, strict=True)
    return {name: None if mzxid == HIDDEN_MZXID else data or b"" for name, data, mzxid in rows}


async def _has_plain_children(client: Client, path: str) -> bool:
    """Return whether readChildren gives the same data as a read of each child.

    That request knows neither the unmerged writes to CRDT znodes, nor the policy of a child, nor the data that the
    servers compute for system znodes.
    """
    session = client.session
    server_path = session.chroot.to_server(path)
    if not session.has_extensions or server_path == "/" or is_within(server_path, "/zookeeper"):
        return False
    try:
        own = await read_policy(session, server_path)  # this znode also exists if a descendant has a policy
        return own.version is None and not await read_policies_above(session, server_path)
    except NoAuth:
        return False
