"""The temporary directory of a demo: an error names TMPDIR if the disk is the cause."""

import errno
import os

import pytest

from coord.cli.common.exit_codes import Failure
from coord.cli.demo.directory import temporary_directory


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT], ids=errno.errorcode.get)
def test_lack_of_inodes_or_quota_names_tmpdir_although_bytes_are_free(code: int) -> None:
    error = OSError(code, os.strerror(code))

    with pytest.raises(Failure, match=f"{error.strerror}\n.*set TMPDIR"), temporary_directory():
        raise ExceptionGroup("from a nursery", [error])
