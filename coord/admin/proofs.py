"""Proofs that the cluster's log was only appended to; see `coord.core.proofs` for the hashes.

    head = await admin.head()         # store it outside of the cluster
    …
    head = await admin.prove(head)    # raises ClusterReset if entries before it were changed or removed

The client trusts no server: it verifies the proofs itself.
"""

from coord.admin.requests import call_extension
from coord.core.proofs import HASH_BYTES, LogHead, is_extension
from coord_client import Client
from coord_protocol.errors import ClusterReset, ProtocolError
from coord_protocol.extensions.operators import LogProof, ProveRequest
from coord_protocol.requests import OpCode


async def prove(client: Client, old: LogHead | None) -> LogHead:
    """Return the current head, after the server has proven that it extends `old`.

    If `old` is None, nothing is proven. Raises `ClusterReset`, `ProofUnavailable`.
    """
    await client.sync()  # otherwise the server may not have the old head yet
    old_size = old.size if old else 0
    answer = await call_extension(client.session, OpCode.PROVE, ProveRequest(old_size).encode())
    proof = LogProof.decode(answer)

    head = LogHead(proof.zxid, proof.tree_size, proof.root or b"")
    if not 0 < head.size <= head.zxid or len(head.hash) != HASH_BYTES:
        raise ProtocolError(f"the server sent an invalid head of its log: {head}")
    if old is not None:
        _check_extension(old, head, _split_hashes(proof.consistency))
    return head


def _check_extension(old: LogHead, head: LogHead, path: list[bytes]) -> None:
    causes = "the cluster was restored or rolled back, or its files were changed"
    if head.size < old.size:
        raise ClusterReset(
            f"the log up to zxid {old.zxid} was replaced: it had {old.size} entry batches, and now there are"
            f" {head.size}; {causes}"
        )
    if not is_extension(old.size, old.hash, head.size, head.hash, path) or head.zxid < old.zxid:
        raise ClusterReset(f"the log up to zxid {old.zxid} is not the same as before; {causes}")


def _split_hashes(concatenated: bytes | None) -> list[bytes]:
    data = concatenated or b""
    return [data[start : start + HASH_BYTES] for start in range(0, len(data), HASH_BYTES)]
