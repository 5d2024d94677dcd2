"""Digest of the whole replicated state, to compare members.

The digest is a sum of hashes, one for each lease and znode, so it does not depend on the order in which a member holds
them. Derived values (children, cached replies, the bound of the deadlines) and local ones (watches) are not included;
neither is the data of /zookeeper/ext, which depends on the server's version and not on the log.
"""

from collections.abc import Sequence
from hashlib import blake2b
from typing import Final

import msgspec

from coord.core.state.znodes.znode import Znode
from coord_protocol.extensions import EXTENSIONS_PATH

DIGEST_BYTES: Final = 16

_encode: Final = msgspec.msgpack.Encoder().encode  # deterministic, and different for different values


class StateDigest:
    """Digest that is computed in steps: 1.5 µs for each znode."""

    def __init__(self, rest: object) -> None:
        """Start with `rest`: the replicated state without leases and znodes, as lists and tuples with a fixed order."""
        self._sum = 0
        self._add(rest)

    def add_lease(self, row: Sequence[object], znodes: Sequence[str], former_token: int) -> None:
        """Add a session or lease. `row` has its fields, and `znodes` has the paths of its znodes in the order of their
        creation."""
        self._add((*row, znodes, former_token) if former_token else (*row, znodes))

    def add_znode(self, path: str, znode: Znode) -> None:
        self._add(
            (
                path,
                znode.data if path != EXTENSIONS_PATH else None,
                znode.acl,
                znode.czxid,
                znode.mzxid,
                znode.pzxid,
                znode.ctime_ms,
                znode.mtime_ms,
                znode.version,
                znode.aversion,
                znode.creates,
                znode.owner,
                znode.expiry,
                znode.child_count,
                znode.renewed_ms,
                znode.due_ms,
                znode.attempts,
                znode.availability,
                *(() if znode.siblings is None else (znode.siblings,)),
            )
        )

    def result(self) -> bytes:
        """Return the digest: 16 bytes."""
        return (self._sum % (1 << 8 * DIGEST_BYTES)).to_bytes(DIGEST_BYTES, "big")

    def _add(self, part: object) -> None:
        self._sum += int.from_bytes(blake2b(_encode(part), digest_size=DIGEST_BYTES).digest(), "big")
