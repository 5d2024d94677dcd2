"""The timers of a znode, which are its TTL and its delay, and the requests with which a copy keeps them."""

from coord_protocol.jute import Record, boolean, buffer, int64, pathname
from coord_protocol.records import AclsField, StatField


class Timers(Record):
    """The timers of a znode, which its `Stat` does not show.

    `ttl_ms`: the znode's TTL, or 0. `due_ms`: the cluster's time at which a delayed item is due; 0 for other znodes.
    For the delay of a retry, that time is up to a second late, and it moves while the cluster has no leader.
    """

    ttl_ms: int64 = 0
    due_ms: int64 = 0


class GetZnodeRequest(Record):
    """Read a znode with its timers, and with its ACL unless `omits_acl` is set. The client needs READ."""

    path: pathname
    omits_acl: boolean


class GetZnodeResponse(Record):
    """A znode at one moment. `acl` is shown as by getACL, and is empty if the request has omitted it."""

    data: buffer
    stat: StatField
    acl: AclsField
    timers: Timers


class SetDueRequest(Record):
    """Delay the item `path` until the cluster's time `due_ms`, as an operation of a multi.

    After a time in the past, the item is due. The client needs WRITE, unless the same multi has created the item. The
    operation fails with NotEmpty if the item is held. It needs the cluster's feature level 3.
    """

    path: pathname
    due_ms: int64
