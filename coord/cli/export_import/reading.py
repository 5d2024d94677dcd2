"""Read the bytes of an import. An export may be as large as a cluster, so its size alone does not show a wrong file."""

import codecs
import json
import os
import re
from contextlib import suppress
from typing import IO, Final

MAX_IMPORT_BYTES: Final = 4 * 1024**3
"""Maximum size of the file: twice the default of `limits.max_state_bytes`, because JSON is longer than its data."""

CHUNK_BYTES: Final = 1024 * 1024

_begins_as_export: Final = re.compile(r'\s*\{\s*"(path|is_chroot|policies|znodes)"').match


def read_export(file: IO[bytes]) -> bytes:
    """Return the content of a file. Raises `ValueError` as soon as a long file turns out to be no export."""
    chunk = file.read(CHUNK_BYTES)
    if len(chunk) < CHUNK_BYTES:  # the parser explains mistakes better
        return chunk

    with suppress(OSError):  # a stream may have no descriptor
        _check_size(os.fstat(file.fileno()).st_size)
    encoding = json.detect_encoding(chunk)
    if not _begins_as_export(chunk.decode(encoding, "replace")):
        raise ValueError('expected a JSON object with the keys "path" and "znodes"')

    decoder = codecs.getincrementaldecoder(encoding)("replace")
    chunks = []
    while chunk:
        if "\0" in decoder.decode(chunk):
            raise ValueError("expected JSON, but the file contains a NUL character")
        chunks.append(chunk)
        _check_size(len(chunks) * CHUNK_BYTES)
        chunk = file.read(CHUNK_BYTES)
    return b"".join(chunks)


def _check_size(size: int) -> None:
    if size > MAX_IMPORT_BYTES:
        raise ValueError(f"the file is larger than the limit of {MAX_IMPORT_BYTES // 1024**3} GiB")
