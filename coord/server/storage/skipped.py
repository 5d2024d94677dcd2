"""Entries that a member does not apply: `skipped.json`, a list of their indexes, written by `coord admin skip`.

If a command in the log cannot be applied, each member stops at that entry, and does so again after each restart. Then
an operator can make all members treat that entry as a command without effect. The log itself is not changed. A lagging
member that receives the entry from another member gets the entry without the command.
"""

import json
from collections.abc import Collection, Sequence
from typing import Final

import msgspec

from coord.core.raft.types import EntryBatch
from coord.core.state.log.commands import Command, decode_commands, without_command
from coord.server.storage.errors import DamagedFile
from coord.server.storage.files import Files, ReadableFiles, replace_file

SKIPPED_NAME: Final = "skipped.json"
MAX_BYTES: Final = 64 * 1024


def read_skipped(files: ReadableFiles) -> list[int]:
    """Return the indexes of the skipped entries, in no particular order. Raises `DamagedFile`."""
    if SKIPPED_NAME not in files.names():
        return []
    try:
        return msgspec.json.decode(files.read(SKIPPED_NAME, 0, MAX_BYTES), type=list[int])
    except msgspec.DecodeError as error:
        raise DamagedFile(
            files.directory, SKIPPED_NAME, 0, f"{error}; delete it and run `coord admin skip` again"
        ) from None


def write_skipped(files: Files, indexes: Collection[int]) -> None:
    """Write the indexes of the skipped entries. They are durable on return."""
    replace_file(files, SKIPPED_NAME, json.dumps(sorted(indexes)).encode())


def find_command(batches: Sequence[EntryBatch], index: int) -> Command | None:
    """Return the command at this index; None if `batches` lacks the index, or if the entry has no command."""
    for batch in batches:
        if batch.first <= index <= batch.last and (found := decode_commands(batch)):
            return found[index - batch.first]
    return None


def without_skipped(batches: list[EntryBatch], skipped: Collection[int]) -> list[EntryBatch]:
    """Return the entry batches, with skipped commands replaced by commands without effect."""
    for index in skipped:
        batches = [without_command(batch, index) if find_command([batch], index) else batch for batch in batches]
    return batches
