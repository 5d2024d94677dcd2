"""The data directory's identity file, `identity.json`: a line of JSON. Do not edit it.

The file also shows whether the directory is a copy. A copy may be older than the original, and a member that votes with
an old log can elect a leader that lacks acknowledged writes (`coord.core.raft.recovery`). The other members notice an
old directory only if they have seen a later start of the member, and the only member that has seen it may be down.

Each version of the file is a new file that records its own birth (`Files.read_births`). A change of metadata keeps
that birth. These operations make the record wrong:

    a copy, also over the original   The copy is a new file.
    old content in the present file  The content records an earlier file. Each start writes a new file, and so does each
                                     clean stop after a write to the log.
    hard links to the old files      The record includes the birth of the directory `snapshots`, which cannot be linked.
    `cp` over the existing files     `cp` replaces a symbolic link in `snapshots`, whose birth is recorded too.

Two rollbacks keep the record right. One is the rollback of a whole volume or file system to its snapshot. The other
needs a copy from the last run of a server that then crashed, and a tool that skips equal files, such as `rsync`.
"""

import json
from dataclasses import asdict, dataclass, replace
from hashlib import sha256

from coord.core.raft.types import Integrity, MemberId
from coord.server.storage.errors import CorruptIdentity, ForeignMember, NewerFormat
from coord.server.storage.files import Files, ReadableFiles, begin_draft, finish_draft
from coord.server.storage.records import FORMAT
from coord.server.storage.snapshot_files import SNAPSHOTS_NAME
from coord.server.storage.snapshot_format import Head

IDENTITY_NAME = "identity.json"
MAX_IDENTITY_BYTES = 4096  # an identity file has about 200 bytes; a file above this limit is invalid
BIRTH_DIGITS = 16


@dataclass(frozen=True, slots=True)
class Identity:
    """Identity of a data directory."""

    member: MemberId
    cluster: int
    """Cluster id; 0 until the member has learned it."""
    incarnation: int
    """Number of the latest server start. It must never repeat, not even if the directory is replaced by an earlier
    copy, so it is the time in ms since 2020, but at least one more than the previous incarnation."""
    directory: int
    """Random id, generated when the directory was created. The cluster identifies its members' directories by it: a
    member that returns with another directory has lost data that it acknowledged."""
    integrity: int = Integrity.INTACT
    """Whether the member has lost data: a value of `Integrity` (`coord.core.raft.recovery`)."""
    birth: str = ""
    """Digest of the births of the identity file and of the directory `snapshots`. `write_identity` sets it. It is empty
    in a directory that no server has used, which may be copied freely."""
    format: int = FORMAT


def read_identity(files: ReadableFiles) -> Identity | None:
    """Return the identity of a directory, or None if it has none yet."""
    if IDENTITY_NAME not in files.names():
        return None
    text = files.read(IDENTITY_NAME, 0, MAX_IDENTITY_BYTES)
    try:
        values = json.loads(text)
        check = values.pop("check")
        if values["format"] > FORMAT:  # checked first, because the other fields may have changed
            raise NewerFormat(files.directory, values["format"], FORMAT)
        identity = Identity(**values)
    except ValueError, TypeError, KeyError, AttributeError:
        raise CorruptIdentity(files.directory, IDENTITY_NAME, "is malformed") from None
    if check != _compute_checksum(identity):
        raise CorruptIdentity(files.directory, IDENTITY_NAME, "does not match its checksum")
    return identity


def read_own_identity(files: ReadableFiles, member: MemberId) -> Identity | None:
    """Like `read_identity`, but raise `ForeignDirectory` if the directory belongs to another member."""
    identity = read_identity(files)
    if identity is not None and identity.member != member:
        raise ForeignMember(files.directory, identity.member, member)
    return identity


def find_cluster(identity: Identity | None, snapshot: Head | None) -> int:
    """Return the id of a directory's cluster by its identity, or else by its newest snapshot; 0 if neither has it."""
    if identity is not None and identity.cluster:
        return identity.cluster
    return 0 if snapshot is None else snapshot.cluster


def write_identity(files: Files, identity: Identity, *, is_unused: bool = False) -> None:
    """Write the identity. It is durable on return. `is_unused`: no server has used the directory yet."""
    # The content includes the file's own birth, so create the file first. A placeholder gives it the right size.
    sized = replace(identity, birth="" if is_unused else "0" * BIRTH_DIGITS)
    draft = begin_draft(files, IDENTITY_NAME, len(_encode(sized)))
    final = sized if is_unused else replace(identity, birth=_digest_births(files, draft)[0])
    finish_draft(files, draft, IDENTITY_NAME, _encode(final))


def is_copy(files: Files, identity: Identity) -> bool:
    """Return whether the directory is a copy of the directory in which a server wrote `identity`."""
    return bool(identity.birth) and identity.birth not in _digest_births(files, IDENTITY_NAME)


def _digest_births(files: Files, name: str) -> list[str]:
    """Return a digest for each method, the best first. A record matches only the method with which it was written."""
    pairs = zip(files.read_births(name), files.read_births(SNAPSHOTS_NAME), strict=False)
    return [sha256(repr(births).encode()).hexdigest()[:BIRTH_DIGITS] for births in pairs]


def _encode(identity: Identity) -> bytes:
    return json.dumps(asdict(identity) | {"check": _compute_checksum(identity)}).encode() + b"\n"


def _compute_checksum(identity: Identity) -> str:
    return sha256(json.dumps(asdict(identity), sort_keys=True).encode()).hexdigest()[:16]
