"""The temporary directory in which a demo's servers keep their data."""

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from coord.cli.common.exit_codes import ExitCode, Failure
from coord.platform.files import NO_ROOM
from coord.server.storage.wal import SEGMENT_BYTES
from coord_protocol.exception_groups import first_leaf


@contextmanager
def temporary_directory() -> Iterator[Path]:
    """Create a directory in TMPDIR for the scope. If the scope fails on a full disk, the error names TMPDIR."""
    with tempfile.TemporaryDirectory(prefix="coord-demo-", ignore_cleanup_errors=True) as name:
        directory = Path(name)
        try:
            yield directory
        except Exception as error:
            # A full disk has many symptoms: a refused write, a server or worker that ends, or no progress.
            # A disk without inodes, or with an exhausted quota, may still have free bytes.
            cause = first_leaf(error)
            is_refused = isinstance(cause, OSError) and cause.errno in NO_ROOM
            if not is_refused and shutil.disk_usage(directory).free >= SEGMENT_BYTES:
                raise
            remedy = f"the demo ran out of space in {directory.parent}; set TMPDIR to a directory with 500 MB free"
            raise Failure(f"{cause}\n{remedy}", ExitCode.NO) from None
