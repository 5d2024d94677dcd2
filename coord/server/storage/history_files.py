"""The files of the history of changes, in the subdirectory `history` (`coord.core.state.history.files`).

A file consists of two pieces in the format of snapshots, each with a checksum: the head and the body.

The history is derived data, so no error of these files stops the server. A file has its final name from the start. If a
crash leaves it incomplete, it is newer than the newest snapshot, and the next start removes it. A thinned file
replaces an older file, so it is written under another name first.
"""

import errno
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from coord.core.replica.disk_requests import HistoryFile, HistoryRead, HistoryWritten, ReadHistory, WriteHistory
from coord.core.state.history.changes import Position
from coord.core.state.history.files import (
    SUFFIX,
    FileHead,
    decode_body,
    decode_head,
    encode_head,
    merge_without_large_parts,
    name_of,
)
from coord.platform.files import describe_error
from coord.server.storage.files import Files
from coord.server.storage.snapshot_format import PIECE_HEAD, STATE, encode_piece, piece_head, read_intact_piece

HISTORY_NAME: Final = "history"

_UNFINISHED: Final = f"unfinished{SUFFIX}"
"""Name of a thinned file while it is written. A start removes it, like all files whose heads have other names."""

_HEAD: Final = 1
_BODY: Final = 2
"""Numbers of the two pieces. The number 0 is reserved for the head of a snapshot."""

_SHORTAGES: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
"""Errors that say nothing about a file."""


class HistoryFiles:
    """The directory of the history. Methods block."""

    def __init__(self, parent: Files, snapshot_index: int, cluster: int) -> None:
        """Keep the files that lead up to the newest snapshot without a hole, and remove the other files."""
        self._parent = parent
        self._directory: Files | None = None
        self._path = f"{parent.directory}/{HISTORY_NAME}"
        self._obsolete: dict[str, None] = {}
        """Names of the files that could not be removed so far."""
        self._free_bytes = 1 << 62
        """The last successful measurement."""
        self.heads: list[FileHead] = []
        """The files that were kept, the newest first."""
        self.lost = 0
        """Number of files before the snapshot that were removed, because they or later files were unusable."""
        self.is_damaged = False
        """Whether damage or a hole explains `lost`. If not, the files were intact, but ended before the snapshot: a
        snapshot does not wait for a disk that refuses them."""

        with suppress(OSError):  # the first write reports the error
            self._keep_contiguous_files(snapshot_index, cluster)

    def _keep_contiguous_files(self, snapshot_index: int, cluster: int) -> None:
        """Walk back from the snapshot. Add each file that continues the chain to `heads`, and remove all others."""
        position = Position(snapshot_index)
        names = [name for name in self._files.names() if name.endswith(SUFFIX)]
        for name in reversed(names):
            head = self._read_head(name)
            is_intact = head is not None and head.name == name and head.cluster in (0, cluster)
            if head is not None and is_intact and head.precedes(position):
                self.heads.append(head)
                position = head.start
                continue

            if name < name_of(position):  # older than the files that are kept, so its changes are gone
                self.lost += 1
                self.is_damaged |= not is_intact or bool(self.heads)
            with suppress(OSError):
                self._files.remove(name)
        self._files.sync_directory()

    @property
    def _files(self) -> Files:
        if self._directory is None:
            self._directory = self._parent.subdirectory(HISTORY_NAME)
        return self._directory

    def write(self, request: WriteHistory) -> HistoryWritten:
        """Remove obsolete files, write a new file and thin old files, as far as requested, and make all that durable.

        Errors are reported in the result, not raised. A removal that fails is retried in each later call.
        """
        errors = []
        is_stored = False
        thinned_head = None

        self._obsolete.update(dict.fromkeys(head.name for head in request.obsolete))
        is_changed = bool(self._obsolete) or request.file is not None or bool(request.to_thin)
        for name in [*self._obsolete]:
            try:
                with suppress(FileNotFoundError):
                    self._files.remove(name)
                del self._obsolete[name]
            except OSError as error:
                errors.append(f"cannot remove {self._path}/{name}: {error.strerror}")

        try:
            if request.file is not None:
                self._obsolete.pop(request.file.head.name, None)
                self._write(request.file.head.name, request.file)
            if request.to_thin:
                thinned_head = self._thin(request.to_thin)
            if is_changed:
                self._files.sync_directory()
            is_stored = True
        except ValueError as error:
            errors.append(f"a file in {self._path} is damaged: {error}")
        except OSError as error:
            errors.append(f"cannot write to {self._path}: {describe_error(error, self._path)}")
            self.close()  # the next write creates the directory again, if an operator has removed it

        with suppress(OSError):
            self._free_bytes = self._parent.free_bytes()
        return HistoryWritten(is_stored, self._free_bytes, errors[-1] if errors else "", thinned_head)

    def _thin(self, heads: Sequence[FileHead]) -> FileHead:
        """Merge the files into one thinned file that replaces the first of them, and return its head.

        A later request removes the other files, after the new file is durable.
        """
        file = HistoryFile(*merge_without_large_parts(heads, map(self._read_body, heads)))
        self._obsolete[_UNFINISHED] = None  # in case of a failure
        self._write(_UNFINISHED, file)
        self._files.rename(_UNFINISHED, file.head.name)
        del self._obsolete[_UNFINISHED]
        return file.head

    def _write(self, name: str, file: HistoryFile) -> None:
        heads = encode_piece(0, _HEAD, STATE, encode_head(file.head)) + piece_head(0, _BODY, STATE, file.body)
        self._files.create(name, len(heads) + len(file.body))
        self._files.write(name, 0, heads)
        self._files.write(name, len(heads), file.body)
        self._files.sync(name)

    def read(self, request: ReadHistory) -> HistoryRead:
        """Return the body of a file, if it is intact."""
        try:
            body = self._read_body(request.head)
            return HistoryRead(body, decode_body(request.head, body))
        except ValueError, FileNotFoundError:
            return HistoryRead(None, is_damaged=True)
        except OSError as error:
            return HistoryRead(None, is_disk_error=error.errno not in _SHORTAGES)

    def _read_body(self, head: FileHead) -> bytes:
        """Return a file's body. Raises `ValueError` if it is damaged, and `OSError`."""
        size = self._files.size(head.name)
        body_offset = max(size - head.size - PIECE_HEAD.size, 0)  # the body is the file's last piece
        piece = read_intact_piece(self._files, head.name, body_offset, limit=size, number=_BODY, head=None)
        if piece is None:
            raise ValueError(f"the checksum of {head.name} differs")
        return piece.data

    def _read_head(self, name: str) -> FileHead | None:
        """Return None if the head is damaged or unreadable. Raises `OSError` if the process lacks resources."""
        try:
            piece = read_intact_piece(
                self._files, name, offset=0, limit=self._files.size(name), number=_HEAD, head=None
            )
            return None if piece is None else decode_head(piece.data)
        except ValueError:
            return None
        except OSError as error:
            if error.errno in _SHORTAGES:
                raise
            return None

    def close(self) -> None:
        if self._directory is not None:
            self._directory.close()
            self._directory = None
