"""Durable writes, reserved space, and facts about file systems."""

import ctypes
import errno
import logging
import os
import signal
import stat
import struct
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from coord.platform import IS_UNIX, optional_module

fcntl: Final = optional_module("fcntl")
_library: Final = ctypes.CDLL(None, use_errno=True) if IS_UNIX else None

log = logging.getLogger("coord.storage")

ZEROS_BYTES: Final = 64 * 1024
"""Length of each write that reserves space without posix_fallocate."""

NO_ROOM: Final = (errno.ENOSPC, errno.EDQUOT)
"""The errors of a full disk, and of a full disk quota."""

_STAT_BLOCK_BYTES: Final = 512  # the unit of `st_blocks`, whatever the block size of the file system is

_UNSUPPORTED: Final = {
    *(errno.ENOSYS, errno.EPERM, errno.EACCES),  # a sandbox refuses the call
    *(errno.EINVAL, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY),  # the file system does not support the call
}

# Linux's statx(2), which `os` lacks. Of its result, only the mask and the time of birth are unpacked.
_statx: Final = getattr(_library, "statx", None)
_STATX_RESULT: Final = struct.Struct("=I76xqI164x")
_STATX_BTIME: Final = 0x800
_AT_FDCWD: Final = -100
_AT_SYMLINK_NOFOLLOW: Final = 0x100

# Linux's name_to_handle_at(2), which `os` lacks. Its structure has the length of the handle, a type, and the handle.
_name_to_handle_at: Final = getattr(_library, "name_to_handle_at", None)
_MAX_HANDLE_BYTES: Final = 128
_FILE_HANDLE: Final = struct.Struct(f"=I4x{_MAX_HANDLE_BYTES}s")


def sync_data(file: int) -> None:
    """Make the content and the length of a file durable. Raises `OSError`."""
    if not _full_sync(file):
        getattr(os, "fdatasync", os.fsync)(file)


def sync_directory(path: str) -> None:
    """Make the names in a directory durable, except on Windows, which has no call for that. Raises `OSError`."""
    if not IS_UNIX:
        return
    directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        if not _full_sync(directory):
            os.fsync(directory)
    finally:
        os.close(directory)


def _full_sync(file: int) -> bool:
    """Sync with F_FULLFSYNC, and return False if that is not possible. macOS needs F_FULLFSYNC, because its fsync
    leaves the data in the cache of the drive."""
    command = getattr(fcntl, "F_FULLFSYNC", None)
    if command is None:
        return False
    try:
        fcntl.fcntl(file, command)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise  # no fallback: after a failed sync, a second sync may report success for lost data
        _warn_of_weak_sync(os.fstat(file).st_dev)
        return False
    return True


@cache  # once for each file system
def _warn_of_weak_sync(device: int) -> None:
    log.warning(
        "the file system of device %d refuses F_FULLFSYNC: a power failure can lose acknowledged writes; put the data"
        " on a local disk",
        device,
    )


def reserve(file: int, size: int, *, start: int = 0) -> None:
    """Extend a file of `start` bytes to `size` bytes with zeros, and reserve their space. Raises `OSError`, also if the
    disk is full."""
    if allocate := getattr(os, "posix_fallocate", None):
        try:
            allocate(file, start, size - start)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
        else:
            return

    zeros = bytes(ZEROS_BYTES)
    written = start
    while written < size:
        written += os.pwrite(file, zeros[: size - written], written)


def available_bytes(directory: str) -> int:
    """Return the space that the file system has for new files; 0 if it has no free inode. Raises `OSError`."""
    disk = os.statvfs(directory)
    return 0 if lacks_inodes(directory) else disk.f_bavail * disk.f_frsize


def lacks_inodes(directory: str | Path) -> bool:
    """Return whether the file system of `directory`, which need not exist yet, has no free inode; False if unknown."""
    for place in (directory, *Path(directory).parents):
        with suppress(OSError):
            disk = os.statvfs(place)
            return disk.f_files > 0 and disk.f_ffree == 0  # without a limit, the number of inodes is reported as 0
    return False


def describe_error(error: OSError, directory: str | Path) -> str:
    """Return the text of an error in `directory`. Unlike the system's text, it names a lack of inodes."""
    text = error.strerror or str(error)
    return f"{text} (no free inode)" if IS_UNIX and error.errno == errno.ENOSPC and lacks_inodes(directory) else text


def allocated_bytes(path: str) -> int:
    """Return the space that a file takes on the disk. Raises `OSError`."""
    return os.stat(path).st_blocks * _STAT_BLOCK_BYTES


def check_writable(path: str | Path) -> None:
    """Raise the `OSError` with which a change of an existing file or directory would fail. Changes nothing."""
    is_read_only = os.statvfs(path).f_flag & os.ST_RDONLY
    if not os.access(path, os.W_OK | os.X_OK if os.path.isdir(path) else os.W_OK):
        code = errno.EROFS if is_read_only else errno.EACCES
        raise OSError(code, os.strerror(code), str(path))


def read_births(path: str) -> tuple[int, ...]:
    """Return numbers that a directory entry keeps for its whole life, and that its copies lack. Raises `OSError`.

    The first number is the best. The others are the results of weaker methods, which an earlier reader may have used.

    The best is the time of creation in ns, which no program can set. Without such times it is the file handle, which
    also differs if a new file gets the inode number of a deleted file. The last resort is the inode number. The ctime
    does not fit, because `chown`, `chmod` and `link` change it. The device number does not fit, because it can change
    with each mount. A symbolic link is not followed.

    FUSE's handles last only while the kernel caches the file, so FUSE uses the inode number. A copy that replaces the
    deleted original often gets the same numbers, so a symbolic link adds its ctime there: it is safer to take a `chown`
    of the link for a copy than to miss a copy.
    """
    status = os.lstat(path)
    inode = status.st_ino
    handle = _file_handle(path) or inode
    if created := _creation_time(path):
        return created, handle, inode

    is_link = stat.S_ISLNK(status.st_mode)
    if is_on_fuse(Path(path).parent if is_link else Path(path)):
        return inode + (status.st_ctime_ns if is_link else 0), handle, inode
    return handle, handle, inode


def _creation_time(path: str) -> int | None:
    """Return the creation time in ns, from statx(2); None if the system or the file system does not provide it."""
    if _statx is None:
        return None

    result = ctypes.create_string_buffer(_STATX_RESULT.size)
    status = _statx(_AT_FDCWD, os.fsencode(path), _AT_SYMLINK_NOFOLLOW, _STATX_BTIME, result)
    if _is_unsupported(status, path):
        return None
    mask, seconds, nanoseconds = _STATX_RESULT.unpack(result.raw)
    return int(seconds * 10**9 + nanoseconds) if mask & _STATX_BTIME and seconds else None


def _file_handle(path: str) -> int | None:
    """Return the handle from name_to_handle_at(2) as a number; None if the system does not provide one."""
    if _name_to_handle_at is None:
        return None

    result = ctypes.create_string_buffer(_FILE_HANDLE.pack(_MAX_HANDLE_BYTES, b""), _FILE_HANDLE.size)
    mount = ctypes.byref(ctypes.c_int())
    status = _name_to_handle_at(_AT_FDCWD, os.fsencode(path), result, mount, 0)
    if _is_unsupported(status, path, errno.EOVERFLOW):
        return None
    length, handle = _FILE_HANDLE.unpack(result.raw)
    return int.from_bytes(handle[:length])


def _is_unsupported(status: int, path: str, *further_codes: int) -> bool:
    """Return whether the C function that has returned `status` is unsupported. Raises `OSError` for other failures."""
    if status != 0 and (code := ctypes.get_errno()) not in {*_UNSUPPORTED, *further_codes}:
        raise OSError(code, os.strerror(code), path)
    return status != 0


def ensure_symbolic_link(path: str, target: str) -> None:
    """Create a symbolic link durably, unless `path` exists or the file system has no such links. Raises `OSError`."""
    try:
        os.symlink(target, path)
    except OSError as error:
        if error.errno not in {errno.EEXIST, *_UNSUPPORTED}:
            raise
    sync_directory(os.path.dirname(path))  # even if the link exists: its creator may have been killed before the sync


def rename_to_new(old: Path, new: Path) -> None:
    """Rename a file. Raises `FileExistsError` if `new` exists, and `OSError`.

    On a file system without hard links, a file that another process creates at the same moment can be replaced.
    """
    try:
        os.link(old, new)  # unlike a rename, this fails if `new` exists
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise
        if os.path.lexists(new):
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(new)) from None
        os.rename(old, new)
    else:
        os.unlink(old)


def try_to_lock(file: int, *, is_shared: bool = False) -> bool:
    """Lock a file until it is closed. Return False if another lock prevents that.

    On NFS, an exclusive lock needs a file that is open for writing, and a shared lock needs one that is open for
    reading (flock(2)).
    """
    kind = fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX
    try:
        fcntl.flock(file, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def lock_holder(file: int) -> int | None:
    """Return the id of the process that has locked the file with flock; None if the kernel does not report it."""
    with suppress(OSError), open("/proc/locks") as locks:
        for line in locks:  # 1: FLOCK ADVISORY WRITE <process> <device>:<inode> 0 EOF
            fields = line.split()
            if fields[1] == "FLOCK" and fields[5].endswith(f":{os.fstat(file).st_ino}"):
                return int(fields[4])
    return None


def has_writer(path: Path) -> bool:
    """Return whether any process, even in another container, has the file open for writing; False if unknown.

    The test is to request a read lease, which Linux refuses for such a file (fcntl(2)). It works only for the file's
    owner and for root.
    """
    set_lease = getattr(fcntl, "F_SETLEASE", None)
    set_signal = getattr(fcntl, "F_SETSIG", None)

    # NFS refuses each lease for which its server has granted no delegation.
    if set_lease is None or set_signal is None or (find_file_system(path) or "").startswith(("nfs", "cifs", "smb")):
        return False
    try:
        with path.open("rb") as file:  # closing the file ends the lease
            # A new writer would send us SIGIO, which ends the process. Ask for SIGURG, which is ignored.
            fcntl.fcntl(file, set_signal, signal.SIGURG)
            fcntl.fcntl(file, set_lease, fcntl.F_RDLCK)
    except OSError as error:
        return error.errno == errno.EAGAIN
    return False


def is_on_fuse(place: Path) -> bool:
    """Return whether the file system that contains `place` uses the FUSE protocol; False if that is unknown."""
    return (find_file_system(place) or "").startswith(("fuse", "virtiofs"))


def list_mounts() -> list[tuple[Path, str]]:
    """Return each mount point with the type of its file system, in the order of mounting; [] if they are unknown."""
    try:
        lines = Path("/proc/self/mounts").read_bytes().splitlines()
    except OSError:
        return []
    fields = (os.fsdecode(line).split(" ") for line in lines)
    return [(Path(point.replace("\\040", " ")), kind) for _, point, kind, *_ in fields]


def find_file_system(place: Path) -> str | None:
    """Return the type of the file system that contains `place`, such as "ext4"; None if it is unknown."""
    resolved = place.resolve()
    # The deepest mount point wins. Of several mounts at the same point, the last one is visible.
    around = [mount for mount in reversed(list_mounts()) if resolved.is_relative_to(mount[0])]
    return max(around, key=lambda mount: len(mount[0].parts))[1] if around else None
