"""The key of a lease (`coord_client.recipes.lease`)."""

from __future__ import annotations

from dataclasses import dataclass

from coord_protocol.extensions import LEASE_SECRET_BYTES


@dataclass(frozen=True, slots=True, repr=False)
class LeaseKey:
    """Gives a client the right to keep a lease alive, to create znodes under it, and to end it.

    A key consists of the lease's `id` and its `secret`. `str` returns the key as text for storage, and `parse` reads
    that text. `repr` hides the secret.

    >>> key = LeaseKey(0x1A2B, bytes(range(16)))
    >>> str(key), key
    ('1a2b-000102030405060708090a0b0c0d0e0f', <key of lease 0x1a2b>)
    >>> LeaseKey.parse(str(key)) == key
    True
    """

    id: int
    secret: bytes

    @classmethod
    def parse(cls, text: str) -> LeaseKey:
        """Restore a key from the `text` that `str` has returned for it.

        Raises:

        - `ValueError`: the text is not a key. The message does not repeat the text, which may contain a secret.
        """
        id_text, _, secret_text = text.strip().partition("-")
        try:
            key = cls(int(id_text, 16), bytes.fromhex(secret_text))
        except ValueError:
            key = None  # raise below, so that the traceback does not show this error, which quotes the text
        if key is None or key.id <= 0 or len(key.secret) != LEASE_SECRET_BYTES:
            raise ValueError(f"a lease's key is its id, '-' and {2 * LEASE_SECRET_BYTES} hex digits")
        return key

    def __str__(self) -> str:
        return f"{self.id:x}-{self.secret.hex()}"

    def __repr__(self) -> str:
        return f"<key of lease {self.id:#x}>"
