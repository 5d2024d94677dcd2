"""Authentication of two members that share a secret, and protection of the data that they exchange.

The first three messages are AKEP2 (Bellare, Rogaway: Entity Authentication and Key Distribution, CRYPTO '93), with
HMAC-SHA256 as its MAC. Both hellos contain a new nonce. H is the bytes of both hellos, so versions, cluster, member ids
and directories are authenticated as well.

    dialler  → acceptor   hello
    acceptor → dialler    hello, MAC(secret, "acceptor proof" H)
    dialler  → acceptor   MAC(secret, "dialler proof" H)
    acceptor → dialler    verdict, MAC(secret, "acceptor verdict proof" H verdict)
    dialler  → acceptor   verdict, MAC(secret, "dialler verdict proof" H verdict)

The labels differ, so a proof cannot be reflected. The nonces are new, so a proof cannot be replayed. Each direction has
its own key, MAC(secret, "… key" H) as in HKDF-Expand (RFC 5869), and sends records:

    length (4)   of what follows
    tag (32)     MAC(key, number of this record in its direction (8), data), as in TLS 1.2 (RFC 5246 §6.2.3.1)
    data

So a record that was changed, repeated, omitted or reordered ends the link. Data is not encrypted; use TLS for that.

A member may have several secrets while they are being replaced. The acceptor proves that it knows its first secret. The
dialler accepts any of its own secrets, and replies with a proof of the same secret.
"""

import hmac
from collections.abc import Generator, Sequence
from struct import Struct
from typing import Final, Protocol

from coord.core.raft.messages import MalformedMessage
from coord.server.peers.codec import MAX_PEER_FRAME_BYTES
from coord_protocol.frames import FrameSplitter

ACCEPTOR: Final = b"acceptor"
DIALLER: Final = b"dialler"

VERDICT: Final = b" verdict"
"""Appended to `ACCEPTOR` or `DIALLER` in the proof of that side's verdict."""

NO_SECRET: Final = b""
"""Key for proofs under TLS: both ends are authenticated already, and the proofs only confirm the earlier hellos."""

PROOF_MAGIC: Final = b"CRDA"
_PROOF: Final = Struct(">4s32s")

_TAG_BYTES: Final = 32
_LENGTH: Final = Struct(">I")
_NUMBER: Final = Struct(">Q")


def opposite(side: bytes) -> bytes:
    return DIALLER if side == ACCEPTOR else ACCEPTOR


class LinkGuard(Protocol):
    """Protects the bytes of a link against forgery: a `SecretGuard`, or TLS. A guard does no I/O."""

    def protect(self, data: bytes) -> bytes | None:
        """Return the bytes to send for `data`; None if the link must be closed."""
        ...

    def unprotect(self, received: bytes) -> bytes | None:
        """Return the data in received bytes: None if more bytes are needed, and b"" if the link must be closed.

        May raise `MalformedMessage` if the bytes are not from the other member.
        """
        ...


def key_of(secret: bytes) -> bytes:
    """Derive a key of uniform length from a secret (HKDF-Extract)."""
    return hmac.digest(b"coord peer secret", secret, "sha256")


def proof(key: bytes, side: bytes, hellos: bytes) -> bytes:
    """Return the proof that `side` knows the secret of `key`."""
    return _PROOF.pack(PROOF_MAGIC, hmac.digest(key, side + b" proof" + hellos, "sha256"))


def verify_proof(keys: Sequence[bytes], side: bytes, hellos: bytes) -> Generator[int, bytes, bytes | None]:
    """Check the proof of `side`. Yields the number of bytes that it needs, and returns the key that `side` knows, or
    None if it knows none of `keys`."""
    received = yield _PROOF.size
    return next((key for key in keys if hmac.compare_digest(proof(key, side, hellos), received)), None)


class SecretGuard:
    """Guard that authenticates each record by a shared secret."""

    def __init__(self, key: bytes, side: bytes, hellos: bytes) -> None:
        """`side` is this member's side, `ACCEPTOR` or `DIALLER`. `hellos` are the bytes of both hellos."""
        self._out, self._in = [
            hmac.new(hmac.digest(key, end + b" key" + hellos, "sha256"), digestmod="sha256")
            for end in (side, opposite(side))
        ]
        self._sent = self._received = 0
        self._splitter = FrameSplitter(MAX_PEER_FRAME_BYTES + _LENGTH.size + _TAG_BYTES)

    def protect(self, data: bytes) -> bytes:
        tag = _tag(self._out, self._sent, data)
        self._sent += 1
        return b"".join((_LENGTH.pack(_TAG_BYTES + len(data)), tag, data))

    def unprotect(self, received: bytes) -> bytes | None:
        contents = [self._open(record) for record in self._splitter.feed(received)]
        return b"".join(contents) if contents else None

    def _open(self, record: bytes) -> bytes:
        data = record[_TAG_BYTES:]
        if not hmac.compare_digest(_tag(self._in, self._received, data), record[:_TAG_BYTES]):
            raise MalformedMessage("a record from the member has a wrong tag: it was changed in transit")
        self._received += 1
        return data


def _tag(key: hmac.HMAC, number: int, data: bytes) -> bytes:
    mac = key.copy()
    mac.update(_NUMBER.pack(number))
    mac.update(data)
    return mac.digest()
