"""The data directory's identity file, `identity.json`: a line of JSON. Do not edit it."""

import json
from dataclasses import asdict, dataclass
from hashlib import sha256

from coord.raft.types import Integrity, MemberId
from coord.storage.errors import CorruptIdentity, NewerFormat
from coord.storage.files import Files, ReadableFiles, replace_file
from coord.storage.records import FORMAT

IDENTITY_NAME = "identity.json"
MAX_IDENTITY_BYTES = 4096  # an identity file has about 150 bytes; a file above this limit is invalid


@dataclass(frozen=True, slots=True)
class Identity:
    """Identity of a data directory."""

    member: MemberId
    cluster: int
    """Cluster id; 0 until the member has learned it."""
    incarnation: int
    """Number of the latest server start. It must never repeat, not even if the directory is replaced by an earlier
    copy. So it is the time in ms since 2020, but at least one more than the previous incarnation."""
    directory: int
    """Random id, generated when the directory was created. The cluster identifies its members' directories by it: a
    member that returns with another directory has lost data that it acknowledged."""
    integrity: int = Integrity.INTACT
    """Whether the member has lost data: a value of `Integrity` (`coord.raft.recovery`)."""
    lock: int = 0
    """Number that `Files.lock` returned at the latest start. If it differs, the directory is a copy. 0 before the first
    start."""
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
    except (ValueError, TypeError, KeyError, AttributeError):
        raise CorruptIdentity(files.directory, IDENTITY_NAME, "is not what a server writes") from None
    if check != _check(identity):
        raise CorruptIdentity(files.directory, IDENTITY_NAME, "does not agree with its checksum")
    return identity


def write_identity(files: Files, identity: Identity) -> None:
    """Write the identity. It is durable on return."""
    text = json.dumps(asdict(identity) | {"check": _check(identity)}).encode() + b"\n"
    replace_file(files, IDENTITY_NAME, text)


def _check(identity: Identity) -> str:
    return sha256(json.dumps(asdict(identity), sort_keys=True).encode()).hexdigest()[:16]
