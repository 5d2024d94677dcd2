"""Fallbacks for features that the system refuses, and the calls for macOS.

Linux cannot run the calls for macOS. Their tests show which calls are made, and how their results are handled.
"""

import errno
import fcntl
import os
import resource
import socket
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Any, NoReturn

import pytest

from coord.platform import descriptors, sockets
from coord.platform.poll import Wakeup
from coord.server.storage.files import RealFiles, replace_file
from coord_client.fencing import FileFence

F_FULLFSYNC = 51  # the values of macOS
LOCAL_PEERCRED = 1


def failing(code: int) -> Callable[..., NoReturn]:
    def fail(*_: object) -> NoReturn:
        raise OSError(code, os.strerror(code))

    return fail


@pytest.fixture
def syncs(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, int]]:
    """Provide F_FULLFSYNC, and record each sync with the inode of its file."""
    calls: list[tuple[str, int]] = []

    def full_sync(file: int, command: int) -> None:
        assert command == F_FULLFSYNC
        calls.append(("full", os.fstat(file).st_ino))

    monkeypatch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", full_sync)
    monkeypatch.delattr(os, "fdatasync", raising=False)
    monkeypatch.setattr(os, "fsync", lambda file: calls.append(("plain", os.fstat(file).st_ino)))
    return calls


def store(directory: Path) -> list[int]:
    """Store a file durably. Return the inodes that need a sync."""
    replace_file(RealFiles(str(directory)), "file", b"data")
    return [(directory / "file").stat().st_ino, directory.stat().st_ino]


def test_files_and_directories_get_a_full_sync(syncs: list[tuple[str, int]], tmp_path: Path) -> None:
    inodes = store(tmp_path)

    assert syncs == [("full", inode) for inode in inodes]


def test_fence_gets_a_full_sync(syncs: list[tuple[str, int]], tmp_path: Path) -> None:
    with FileFence(tmp_path / "fence").admit(1):
        assert syncs == [("full", path.stat().st_ino) for path in (tmp_path, tmp_path / "fence")]


def test_refused_full_sync_is_replaced_with_one_warning(
    syncs: list[tuple[str, int]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(fcntl, "fcntl", failing(errno.ENOTSUP))

    inodes = store(tmp_path)

    assert syncs == [("plain", inode) for inode in inodes]
    assert caplog.text.count("refuses F_FULLFSYNC: a power failure can lose acknowledged writes") == 1


def test_failed_full_sync_is_not_replaced(
    syncs: list[tuple[str, int]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fcntl, "fcntl", failing(errno.EIO))
    files = RealFiles(str(tmp_path))
    files.create("file", 1)

    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        files.sync("file")

    files.close()
    assert syncs == []


@pytest.mark.parametrize("allocate", [None, failing(errno.EOPNOTSUPP)], ids=["missing", "refused"])
def test_space_is_reserved_without_fallocate(allocate: object, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "posix_fallocate", allocate, raising=False)
    files = RealFiles(str(tmp_path))

    files.create("file", 200_001)

    files.close()
    assert (tmp_path / "file").read_bytes() == bytes(200_001)
    assert (tmp_path / "file").stat().st_blocks * 512 >= 200_001


@pytest.mark.parametrize("option", [None, 9999], ids=["missing", "refused"])
def test_send_buffer_replaces_the_limit_of_unsent_bytes(option: int | None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "TCP_NOTSENT_LOWAT", option, raising=False)
    with socket.socket() as sock:
        sockets.limit_unsent(sock, 50_000)

        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) in {50_000, 100_000}  # Linux doubles it


def test_refused_options_are_left_out() -> None:
    """A Unix socket refuses all options of TCP."""
    with socket.socket(socket.AF_UNIX) as sock:
        sockets.send_without_delay(sock)
        sockets.detect_dead_peer(sock, 2, 3)

        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)


def test_refused_length_of_the_send_queue_is_zero(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fcntl, "ioctl", failing(errno.ENOTTY))
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.send(b"unread")

        assert sockets.queued_bytes(ours) == 0


def test_user_of_a_peer_is_read_as_macos_reports_it(monkeypatch: pytest.MonkeyPatch) -> None:
    class Connection(socket.socket):
        def getsockopt(self, *arguments: int) -> Any:
            assert arguments == (0, LOCAL_PEERCRED, 76)
            return struct.pack("IIh16I", 0, 501, 1, *[20] * 16)  # version, user, number of groups, groups

    monkeypatch.delattr(socket, "SO_PEERCRED", raising=False)
    monkeypatch.setattr(socket, "LOCAL_PEERCRED", LOCAL_PEERCRED, raising=False)
    with Connection(socket.AF_UNIX) as connection:
        assert sockets.user_of_peer(connection) == 501


def test_wakeup_never_blocks_if_eventfd_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "eventfd", failing(errno.ENOSYS), raising=False)
    wakeup = Wakeup()

    for _ in range(10_000):  # more than a pipe holds
        wakeup.set()

    assert os.read(wakeup.fileno(), 1)
    wakeup.close()


@pytest.mark.parametrize(
    ("soft", "hard", "expected"),
    [(1024, 4096, [4096]), (256, resource.RLIM_INFINITY, [10_240]), (50_000, resource.RLIM_INFINITY, [])],
)
def test_limit_of_files_is_raised_to_a_finite_number(
    soft: int, hard: int, expected: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    requested: list[int] = []
    monkeypatch.setattr(resource, "getrlimit", lambda _: (soft, hard))
    monkeypatch.setattr(resource, "setrlimit", lambda _, limits: requested.append(limits[0]))

    descriptors.raise_limit_of_files()

    assert requested == expected


def test_descriptors_are_estimated_without_a_listing(monkeypatch: pytest.MonkeyPatch) -> None:
    exact = descriptors.open_file_descriptors()
    with monkeypatch.context() as patch:
        patch.setattr(os, "stat", failing(errno.ENOENT))
        patch.setattr(os, "listdir", failing(errno.ENOENT))

        estimate = descriptors.open_file_descriptors()

    assert 3 <= estimate <= exact


def test_fence_uses_fsync_if_full_sync_is_refused(
    syncs: list[tuple[str, int]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fcntl, "fcntl", failing(errno.ENOTSUP))

    with FileFence(tmp_path / "fence").admit(1):
        assert syncs == [("plain", path.stat().st_ino) for path in (tmp_path, tmp_path / "fence")]


@pytest.mark.needs_linux("TCP_INFO")
def test_unsent_bytes_are_limited_on_linux_even_if_python_lacks_the_name(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(socket, "TCP_NOTSENT_LOWAT", raising=False)
    with socket.socket() as sock:
        sockets.limit_unsent(sock, 12345)

        assert sock.getsockopt(socket.IPPROTO_TCP, 25) == 12345
