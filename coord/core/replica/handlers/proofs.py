"""Clients' requests for proofs that the log was only appended to (`coord.core.proofs`).

The disk's thread computes the proofs, because it has the hashes of the log. It gets one proof at a time, so a write to
the log never waits for more than one proof, which takes about 0.1 ms.
"""

from collections import Counter, deque
from collections.abc import Mapping
from functools import partial
from typing import Annotated, Final, NamedTuple

from coord.core.frontend.inputs import ConnectionId
from coord.core.frontend.reply import Handler, Reply
from coord.core.frontend.request import BODY, Request, RequestRefused
from coord.core.limits import Limit
from coord.core.raft.types import Index
from coord.core.replica.context import ReplicaContext
from coord.core.replica.disk_requests import ReadProof
from coord_protocol.errors import Code
from coord_protocol.extensions.operators import LogProof, ProveRequest
from coord_protocol.requests import OpCode

MAX_WAITING: Final[Annotated[int, Limit(smallest=1)]] = 20
"""Number of proofs for which one connection may wait, so that it cannot delay the proofs of other clients for long."""


class _Waiting(NamedTuple):
    connection: ConnectionId
    asked: ProveRequest
    reply: Reply


class ProofRequests:
    """The handler of the request for a proof."""

    def __init__(self, context: ReplicaContext) -> None:
        self._machine = context.machine
        self._outbox = context.outbox
        self._waiting: deque[_Waiting] = deque()
        """Requests that were not given to the disk yet."""
        self._counts: Counter[ConnectionId] = Counter()
        """Number of proofs for which each connection waits, including the proof that the disk computes."""
        self._is_disk_busy = False
        self.handlers: Mapping[int, Handler] = {OpCode.PROVE: self._prove}

    def _prove(self, request: Request, reply: Reply) -> None:
        asked = ProveRequest.decode(request.frame, BODY)
        connection = request.caller.connection

        if self._counts[connection] >= MAX_WAITING:
            text = f"this connection waits for {MAX_WAITING} proofs already: request them one at a time"
            raise RequestRefused(Code.PROOF_UNAVAILABLE, text)
        self._counts[connection] += 1
        self._waiting.append(_Waiting(connection, asked, reply))
        self._ask_disk()

    def _ask_disk(self) -> None:
        """Give the oldest request to the disk, unless the disk is busy with another proof."""
        if self._is_disk_busy or not self._waiting:
            return
        self._is_disk_busy = True
        connection, asked, reply = self._waiting.popleft()
        on_proof = partial(self._on_proof, connection, reply)
        applied = Index(self._machine.applied_index)
        self._outbox.disk_work.append(ReadProof(on_proof, applied, asked.old_size))

    def _on_proof(self, connection: ConnectionId, reply: Reply, proof: LogProof | Index) -> None:
        self._is_disk_busy = False
        self._counts[connection] -= 1
        if not self._counts[connection]:
            del self._counts[connection]
        if isinstance(proof, LogProof):
            reply.succeed(proof.encode())
        else:
            reply.fail(Code.PROOF_UNAVAILABLE, f"this server has deleted its log up to zxid {proof}")
        self._ask_disk()
