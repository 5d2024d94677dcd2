"""Secrets with which the members of a test authenticate."""

from coord.server.peers.authentication import key_of
from coord.server.peers.credentials import Credentials

OLD, NEW = key_of(b"the old secret"), key_of(b"the new secret")


def secret(*keys: bytes, is_required: bool = True) -> Credentials:
    return Credentials(keys, None, is_required)
