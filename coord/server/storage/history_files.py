"""The files of the history of changes, in the subdirectory `history` (`coord.core.state.history.files`).

A file consists of two pieces in the format of snapshots, each with a checksum: the head and the body.

The history is derived data, so no error of these files stops the server. A file has its final name from the start. If a
crash leaves it incomplete, it is newer than the newest snapshot, and the next start removes it.
"""

import errno
from contextlib import suppress
from typing import Final

from coord.core.replica.disk_requests import HistoryFile, HistoryRead, HistoryWritten, ReadHistory, WriteHistory
from coord.core.state.history.changes import Position
from coord.core.state.history.files import SUFFIX, FileHead, decode_body, decode_head, encode_head, name_of
from coord.server.storage.files import Files
from coord.server.storage.snapshot_format import PIECE_HEAD, STATE, Piece, encode_piece, intact_piece, piece_head

HISTORY_NAME: Final = "history"

_HEAD: Final = 1
_BODY: Final = 2
"""Numbers of the two pieces. The number 0 is reserved for the head of a snapshot."""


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
        with suppress(OSError):  # the first write reports the error
            position = Position(snapshot_index)
            for name in reversed([name for name in self._files.names() if name.endswith(SUFFIX)]):
                head = self._head_of(name)
                if head is not None and head.name == name and head.cluster in (0, cluster) and head.precedes(position):
                    self.heads.append(head)
                    position = head.start
                else:
                    self.lost += name < name_of(position)
                    with suppress(OSError):
                        self._files.remove(name)
            self._files.sync_directory()

    @property
    def _files(self) -> Files:
        if self._directory is None:
            self._directory = self._parent.subdirectory(HISTORY_NAME)
        return self._directory

    def write(self, request: WriteHistory) -> HistoryWritten:
        """Remove files and write a file, durably. A removal that fails is repeated in each later call."""
        errors, is_stored = [], False
        self._obsolete.update(dict.fromkeys(head.name for head in request.obsolete))
        is_changed = bool(self._obsolete) or request.file is not None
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
                self._write(request.file)
            if is_changed:
                self._files.sync_directory()
            is_stored = True
        except OSError as error:
            errors.append(f"cannot write to {self._path}: {error.strerror}")
            self.close()  # the next write creates the directory again, if an operator has removed it
        with suppress(OSError):
            self._free_bytes = self._parent.free_bytes()
        return HistoryWritten(is_stored, self._free_bytes, errors[-1] if errors else "")

    def _write(self, file: HistoryFile) -> None:
        name = file.head.name
        heads = encode_piece(0, _HEAD, STATE, encode_head(file.head)) + piece_head(0, _BODY, STATE, file.body)
        self._files.create(name, len(heads) + len(file.body))
        self._files.write(name, 0, heads)
        self._files.write(name, len(heads), file.body)
        self._files.sync(name)

    def read(self, request: ReadHistory) -> HistoryRead:
        """Return the body of a file, if it is intact."""
        try:
            with suppress(ValueError):
                if body := self._piece(request.head.name, _BODY, request.head.size):
                    return HistoryRead(body.data, decode_body(request.head, body.data))
        except OSError:
            return HistoryRead(None)
        return HistoryRead(None, is_damaged=True)

    def _head_of(self, name: str) -> FileHead | None:
        with suppress(ValueError):
            if piece := self._piece(name, _HEAD):
                return decode_head(piece.data)
        return None

    def _piece(self, name: str, number: int, body_bytes: int = 0) -> Piece | None:
        """Return None if the piece is damaged or missing. Raises `OSError` if the process lacks resources."""
        try:
            size = self._files.size(name)
            offset = 0 if number == _HEAD else max(size - body_bytes - PIECE_HEAD.size, 0)
            return intact_piece(self._files, name, offset, size, number, None)
        except OSError as error:
            if error.errno in (errno.EMFILE, errno.ENFILE, errno.ENOMEM):
                raise
            return None

    def close(self) -> None:
        if self._directory is not None:
            self._directory.close()
            self._directory = None
