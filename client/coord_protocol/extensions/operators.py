"""The requests of operators: the end of a lease, snapshots, members, leadership, and proofs about the log."""

from coord_protocol.jute import Record, boolean, buffer, int32, int64, ustring


class EndLeaseRequest(Record):
    """End any lease or session. Requires operator rights.

    Its znodes are deleted, and the history records the reason `REVOKED`. A client is an operator if it has
    authenticated as `super`, or is connected through the server's operator socket, whose path and name are in the
    server's status as `operator_socket`. Other clients get `NotOperator`.
    """

    lease_id: int64


class SnapshotRequest(Record):
    """Write a snapshot of this server's state to its disk now. Requires operator rights (`NotOperator`)."""


class SnapshotResponse(Record):
    """The snapshot is durable, and contains everything that was applied before the request.

    `zxid`: last zxid in the snapshot. If it is no higher than before the request, the newest snapshot was already up to
    date. `file_bytes`: size of the file; 0 if this server has not written the file since it started.
    """

    zxid: int64
    file_bytes: int64


class JoiningMember(Record):
    """A new or changed member: `JoiningMember(member, address, is_learner)`.

    `member`: its id. `address`: HOST:PORT for other members; "" keeps the address of an existing member. `is_learner`:
    whether the member only receives the log, and does not vote.
    """

    member: int32
    address: ustring
    is_learner: boolean


class ChangeMembersRequest(Record):
    """Change the cluster's membership. Requires operator rights (`NotOperator`).

    The server answers as soon as the change has begun.

    `version`: index of the configuration to change; -1 for any. `needs_hand_over`: whether to abort the change if a
    leaving member cannot hand over its writes to CRDT subtrees.
    """

    joining: list[JoiningMember]
    leaving: list[int32]
    version: int64
    needs_hand_over: boolean


class TransferLeadershipRequest(Record):
    """Transfer leadership to `member`, or with 0 to any other voter. Requires operator rights.

    Only the leader accepts this request. It answers when the transfer has begun.
    """

    member: int32


class ReadSnapshotRequest(Record):
    """Read a part of a snapshot's file, for a backup. Requires operator rights (`NotOperator`).

    `zxid`: last zxid in the snapshot, which must be the server's newest or second newest snapshot. `file_id`: id of the
    file from which the bytes before `offset` were read; 0 for none. `length`: maximum number of bytes; the server may
    send fewer.
    """

    zxid: int64
    file_id: int64
    offset: int64
    length: int32


class ReadSnapshotResponse(Record):
    """A part of a snapshot's file. The file has its own checksums.

    `file_bytes` is 0 if the snapshot no longer exists, or if the client has reconnected to a server that does not have
    it. If `offset` is 0 and `file_id` is not the requested one, the snapshot has moved to another file, and `data` is
    the beginning of that file.
    """

    file_id: int64
    file_bytes: int64
    offset: int64
    data: buffer


class ProveRequest(Record):
    """Prove that the log is append-only (`coord.core.proofs`).

    `old_size`: size of an earlier head, which the proof extends; 0 for none. The server answers `ProofUnavailable` if
    it has deleted the log that the proof needs.
    """

    old_size: int64


class LogProof(Record):
    """Current head of the log, with the requested proof.

    `zxid`, `tree_size`, `root`: see `LogHead`. `consistency`: concatenated hashes which prove that the current log
    extends the older log; empty if the older log is longer.
    """

    zxid: int64
    tree_size: int64
    root: buffer
    consistency: buffer
