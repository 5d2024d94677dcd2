"""The status of a server, and the lists of its leases and sessions."""

from coord_protocol.jute import Record, boolean, int32, int64, ustring


class StatusRequest(Record):
    """Ask for the status of the server and its cluster."""


class StatusResponse(Record):
    """The server's status. `json` is a `coord.core.status.ServerStatus` as a JSON document."""

    json: ustring


class LeaseInfoRequest(Record):
    """Ask for a lease or session, with one page of its znodes.

    `before`: `LeaseInfo.older_znodes` of the previous page, or 0 for the first page.
    """

    lease_id: int64
    before: int64
    omits_znodes: boolean


class LeaseInfo(Record):
    """A lease or session, as far as the client is allowed to see it.

    `lease_id`: id of the lease or session. `ttl_ms`: its time to live. `remaining_ms`: time until it expires unless it
    is renewed.

    `kind`: "lease" or "session". `address`: IP address from which the session's client has connected; "" for a lease.

    `name`: name of the session, or owner of the lease. `lock`: path of the lock that a lease holds; "" for a session.

    `znode_count`: number of znodes that are deleted when it ends. `znodes`: their paths, oldest first. `older_znodes`:
    number of older znodes that are left for later pages.

    `is_filtered`: whether ACLs hide something. A client sees the paths of its own session, and any path whose ancestors
    it may all list. It sees `name` and `address` of another session on two conditions: it may list the root, and the
    session belongs to the same application as the client (or, like the client, to no application). It sees `name` and
    `lock` of a lease if it sees the path of the lease's contender, and may read that znode.

    `application`: name of the application that owns the session or the lease. It is "" for clients that are
    not applications. It is hidden together with `name`, except from the clients of that application.
    """

    lease_id: int64
    kind: ustring
    name: ustring
    ttl_ms: int64
    remaining_ms: int64
    znodes: list[ustring]
    lock: ustring
    address: ustring
    znode_count: int32
    older_znodes: int32
    is_filtered: boolean
    application: ustring = ""


class LeaseListRequest(Record):
    """List one page of leases.

    `kind`: "lease", "session", or "" for both. `after`: the last id of the previous page, or 0 for the first page.
    """

    kind: ustring
    after: int64
    omits_znodes: boolean


class LeaseListResponse(Record):
    """One page of leases, by ascending id."""

    leases: list[LeaseInfo]
    has_more: boolean
