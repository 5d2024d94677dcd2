"""Settings that a member takes from its data directory, so that it starts with `coord serve --data DIRECTORY` alone."""

from contextlib import suppress
from pathlib import Path

from coord.core.raft.membership import Configuration, decode_configuration
from coord.core.raft.types import MemberId
from coord.core.state.snapshots import Loader
from coord.server.configuration.settings import ConfigError
from coord.server.storage.errors import StorageError
from coord.server.storage.files import StoppedFiles
from coord.server.storage.identity import read_identity
from coord.server.storage.store import Store
from coord_protocol.address import Address


def stored_member(data: Path) -> MemberId | None:
    """Return the id of the member that owns the data directory; None for a new or an unreadable directory."""
    with suppress(StorageError, OSError):  # the server reports such an error when it opens the directory
        if (identity := read_identity(StoppedFiles(str(data)))) is not None:
            return identity.member
    return None


def stored_peer_address(store: Store, member: MemberId) -> Address | None:
    """Return the address at which the other members expect this member; None if there are no other members, or if this
    member was removed. Raises `ConfigError` if the configuration lacks the address."""
    configuration = _stored_configuration(store)
    if member not in configuration.members or len(configuration.members) == 1:
        return None
    for info in configuration.infos:
        if info.member == member and info.address:
            return Address.parse(info.address)
    raise ConfigError(
        f"member {member} in {store.directory} belongs to a cluster of {len(configuration.members)}, and has no address"
        " for the other members: give it with --peer"
    )


def _stored_configuration(store: Store) -> Configuration:
    """Return the newest configuration in the log, or else in the snapshot. It has no members in a new directory."""
    for batch in reversed(store.stored.batches):
        if batch.is_configuration:
            return decode_configuration(batch.data)
    loader = Loader()
    if (head := next(store.read_state(), None)) is not None:
        loader.add(head)
    return loader.members.membership.configuration
