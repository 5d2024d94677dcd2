"""Create the data directory of one member of a new cluster from saved data."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

import msgspec

from coord.backup.errors import BootstrapError
from coord.backup.validation import DroppedItem, check_possible, validate
from coord.core.raft.membership import Configuration, MemberInfo
from coord.core.raft.types import MAX_NUMBER, EntryBatch, LogId, MemberId
from coord.core.state.log.commands import UnreadableLog
from coord.core.state.log.origins import Origin
from coord.core.state.machine import Machine
from coord.core.state.outcomes import ignore_outcome
from coord.core.state.restore import NoCluster, RestoredCluster, restore_cluster
from coord.core.state.snapshots import DamagedState, Loader, encode_state
from coord.core.state.znodes.watches import Watches
from coord.server.storage.bootstrap import bootstrap_directory
from coord.server.storage.files import Files
from coord.server.storage.identity import Identity
from coord.server.storage.wal import SEGMENT_BYTES

_NO_ORIGIN = Origin(MemberId(0), 0)


class LogEnd(Protocol):
    """The end of a log that a new cluster continues."""

    end: LogId
    """Term and index of the last entry."""
    log_hash: bytes
    """Log hash at `end`."""
    is_final: bool
    """True if no entry can follow, because the log's writer has stopped for good."""


class SavedState(LogEnd, Protocol):
    """A state and the log after it, from a backup or from a member's directory. Read `pieces` once, then `batches`
    once."""

    cluster: int

    def pieces(self) -> Iterator[bytes]:
        """Yield the pieces of the saved snapshot; none if the log begins with the first entry."""
        ...

    def batches(self) -> Iterator[EntryBatch]:
        """Yield the entry batches after the snapshot."""
        ...


@dataclass(frozen=True, slots=True)
class NewMember:
    """The member to create."""

    member: MemberId
    members: Mapping[MemberId, str]
    """All members of the new cluster, with their addresses for other members ("" for a single member)."""
    bootstrap_ms: int
    """When the cluster was bootstrapped, by the clock of the machine that created the first directory. In milliseconds
    since 1970; the same for all members."""
    directory: int
    """Unique id of the new directory."""

    @property
    def configuration(self) -> Configuration:
        infos = [MemberInfo(member, address) for member, address in sorted(self.members.items())]
        return Configuration(tuple(sorted(self.members)), infos=tuple(infos))


def machine_without_clients() -> Machine:
    """Return an empty state machine that discards its watch events."""
    return Machine(Watches(lambda connection, event, path, zxid, acl: None))


def load(saved: SavedState) -> Machine:
    """Return the state at the end of the saved log. Raises `DamagedFile`, and `BootstrapError` if the data cannot be
    loaded."""
    machine = machine_without_clients()
    loader = Loader()
    has_snapshot = False
    try:
        for piece in saved.pieces():
            loader.add(piece)
            has_snapshot = True
        if has_snapshot:
            machine.adopt(loader.finish())
            check_possible(machine)  # applying the log relies on the state

        for batch in saved.batches():
            if batch.first != machine.applied_index + 1:
                break  # a gap, which the check below reports
            machine.apply(batch, _NO_ORIGIN, ignore_outcome)
    except (DamagedState, UnreadableLog, msgspec.MsgspecError) as error:
        raise BootstrapError(f"{error}; the release that saved it can load it") from error

    if machine.applied_index != saved.end.index or saved.end.term >= MAX_NUMBER // 2:
        raise BootstrapError(
            f"the data is damaged: a state at zxid {machine.applied_index} cannot have a log that ends with zxid"
            f" {saved.end.index} in term {saved.end.term}; use another backup, or the files of another server"
        )
    return machine


def _refuse_if_dropped(dropped: Sequence[DroppedItem]) -> None:
    if dropped:
        raise BootstrapError(f"a server would refuse {dropped[0]}")


def bootstrap_member(
    machine: Machine,
    saved: LogEnd,
    new: NewMember,
    files: Files,
    segment_bytes: int = SEGMENT_BYTES,
    *,
    confirm: Callable[[Sequence[DroppedItem]], None] = _refuse_if_dropped,
) -> RestoredCluster:
    """Validate the state, and write the new member's directory. Raises `StorageError`, and `BootstrapError` if there is
    no cluster state to continue.

    `confirm` is called with the parts that the validation has dropped, before anything is written. It raises
    `BootstrapError` to refuse.
    """
    confirm(validate(machine))
    try:
        restored = restore_cluster(
            machine, saved.end, saved.log_hash, new.configuration, new.bootstrap_ms, is_final=saved.is_final
        )
    except NoCluster as error:
        raise BootstrapError(f"{error}: there is no state to restore; start new members on empty directories") from None
    identity = Identity(new.member, restored.cluster.id, incarnation=0, directory=new.directory)
    bootstrap_directory(files, identity, restored.log_id, restored.log_hash, encode_state(machine), segment_bytes)
    return restored
