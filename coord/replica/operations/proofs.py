"""Clients' requests for proofs that the log was only appended to (`coord_protocol.history`).

The disk thread computes the proofs, because it has the hashes of the log. It gets one at a time, so that writes to the
log never wait for more than one: about 0.1 ms.
"""

from collections import Counter, deque
from typing import Final

from coord.frontend.connection import BODY, Connection, Slot
from coord.frontend.inputs import ConnectionId
from coord.frontend.replies import ReplyQueue
from coord.frontend.writes import RequestRefused
from coord.raft.types import Index
from coord.replica.snapshots.disk_work import ReadProof
from coord.tree.machine import Machine
from coord_protocol.errors import Code
from coord_protocol.extensions import HistoryProof, HistoryRequest

MAX_WAITING: Final = 20
"""Number of proofs for which one connection may wait. So a connection cannot delay the proofs of others for long."""

_PROOF_UNAVAILABLE: Final = int(Code.PROOF_UNAVAILABLE)


class ProofRequests:
    def __init__(self, machine: Machine, replies: ReplyQueue) -> None:
        self._machine = machine
        self._replies = replies
        self.waiting: deque[tuple[Slot, HistoryRequest]] = deque()
        """Requests whose proof is not being computed yet."""
        self._counts: Counter[ConnectionId] = Counter()
        """Number of proofs for which each connection waits."""
        self._is_under_way = False

    def prove(self, connection: Connection, xid: int, frame: bytes) -> None:
        request = HistoryRequest.decode(frame, BODY)
        if self._counts[connection.id] >= MAX_WAITING:
            raise RequestRefused(
                _PROOF_UNAVAILABLE, f"this connection waits for {MAX_WAITING} proofs already: request them in turn"
            )
        self._counts[connection.id] += 1
        self.waiting.append((self._replies.expect(connection, xid), request))

    def take_work(self) -> list[ReadProof]:
        """Return the next proof for the disk to compute, unless it computes one."""
        if self._is_under_way or not self.waiting:
            return []
        self._is_under_way = True
        slot, request = self.waiting.popleft()
        connection = slot.connection
        assert connection is not None, "a client has asked"
        self._counts[connection.id] -= 1
        if not self._counts[connection.id]:
            del self._counts[connection.id]

        def answered(proof: HistoryProof | Index) -> None:
            self._is_under_way = False
            if isinstance(proof, HistoryProof):
                self._replies.succeed(slot, proof.encode())
            else:
                self._replies.fail(slot, _PROOF_UNAVAILABLE, f"this server has deleted its log up to zxid {proof}")

        return [ReadProof(answered, Index(self._machine.applied_index), request.old_size, request.zxid)]
