"""The records that follow ZooKeeper's `ConnectRequest` and `ConnectResponse`."""

from coord_protocol.jute import Record, boolean, int32, int64, ustring


class ConnectExtension(Record):
    """The record that follows the `ConnectResponse` in the same frame, even if the session has expired.

    `max_request_bytes`: the server's `limits.max_frame_bytes`. `cluster`: id of the cluster; 0 if it has none yet.
    `zxid`: last zxid that the server has applied. Unless the server is read-only, it covers all earlier commits.

    `is_ready`: whether the server can attach a session, because it knows a leader and its own writes are not stuck.

    `application`: name of the client's application, or "". `is_refused`: whether the client gets no session because its
    certificate is not the current certificate of any application.

    `can_replace_session`: whether the server is in read-only mode, and the session that a status-only handshake has
    presented with its password owns no znode at `zxid`.
    """

    max_request_bytes: int32
    cluster: int64
    zxid: int64
    is_ready: boolean
    application: ustring = ""
    is_refused: boolean = False
    can_replace_session: boolean = False


class ZxidGap(Record):
    """The zxids between `after` and `before`, both exclusive, which a single server has skipped when it started on a
    copy of its data directory. The server lacks any writes that had these zxids.

    `cluster`: the value that `ConnectExtension.cluster` had before the gap. That value changes with each gap.
    """

    cluster: int64
    after: int64
    before: int64


class ConnectGaps(Record):
    """The record that follows the `ConnectExtension` if the server has skipped zxids.

    `gaps`: the latest gaps, the oldest first.
    """

    gaps: list[ZxidGap]


class SessionName(Record):
    """The name of a new session, which lists of sessions show.

    A client that asks for the extensions may append this record to its `ConnectRequest`. If the memory for sessions is
    full, the session gets no name.
    """

    name: ustring
