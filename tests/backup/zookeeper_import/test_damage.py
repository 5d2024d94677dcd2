"""Damage and missing transactions are refused. An unfinished write at the end of a file is not damage."""

import gzip
import struct
from pathlib import Path

import pytest

from coord.backup.errors import BootstrapError
from coord.backup.zookeeper_import.jute import MalformedFile
from coord.backup.zookeeper_import.log import TransactionLogFile
from coord.backup.zookeeper_import.old_tree import OldTree
from coord.backup.zookeeper_import.snapshot import read_snapshot
from coord.server.storage.errors import DamagedFile
from tests.backup.zookeeper_import.sample_files import (
    BOB,
    CLOSE_SESSION,
    CREATE,
    DELETE,
    MULTI,
    SET_ACL,
    SET_DATA,
    load_with_log,
    read,
    snapshot,
    written,
)
from tests.backup.zookeeper_import.writing import (
    SnapshotFile,
    create,
    entry,
    log_file,
    multi,
    seal,
    set_acl,
    set_data,
    text,
)

EPOCH = 1 << 32
HEADER_BYTES = len(log_file(padding=0))
LONG_ZEROS = bytes(800_000)
"""More than three of the pieces in which a log is read."""


def creating(zxid: int, data: bytes = b"") -> bytes:
    """Return a log entry that creates a znode named after the zxid."""
    return entry(zxid, CREATE, create(f"/{zxid:x}", data, 1))


def zxids_in(log: TransactionLogFile) -> list[int]:
    return [transaction.zxid for _, transaction in log.transactions()]


def with_flipped_bit(content: bytes, offset: int) -> bytes:
    return content[:offset] + bytes([content[offset] ^ 1]) + content[offset + 1 :]


def test_any_flipped_bit_in_a_log_is_detected() -> None:
    content = log_file(creating(1, b"BB"), creating(2, b"BB"), padding=0)
    unused = range(8, HEADER_BYTES)

    assert zxids_in(TransactionLogFile(content + bytes(20))) == [1, 2]
    for offset in {*range(len(content))} - {*unused}:
        with pytest.raises(MalformedFile):
            zxids_in(TransactionLogFile(with_flipped_bit(content, offset) + bytes(20)))


@pytest.mark.parametrize("trailer", [False, True], ids=["3.4", "3.9"])
def test_any_flipped_bit_in_a_snapshot_is_detected(trailer: bool) -> None:
    file = SnapshotFile({7: 30_000}, {2: BOB}).znode("/", b"x", acl=2)
    content = file.finished(digest=(1, 2, 3), zxid=1) if trailer else file.finished()

    read_snapshot(content, OldTree())
    for offset in range(len(content)):
        with pytest.raises(MalformedFile):
            read_snapshot(with_flipped_bit(content, offset), OldTree())


@pytest.mark.parametrize(
    "damaged",
    [
        pytest.param(bytes(len(creating(2))), id="zeros"),
        pytest.param(LONG_ZEROS, id="many zeros"),
        pytest.param(bytes(12) + creating(2)[12:], id="head of zeros"),
        pytest.param(creating(2)[:-1] + b"\0", id="end of zeros"),
        pytest.param(struct.pack(">qi", 77, -1) + creating(2)[12:], id="negative length"),
        pytest.param(struct.pack(">qi", 77, 1 << 20) + creating(2)[12:], id="wrong checksum and length"),
        pytest.param(struct.pack(">qi", 77, 1 << 20) + bytes(5), id="wrong head and zeros"),
    ],
)
def test_damaged_entry_before_a_complete_entry_is_not_the_end_of_the_log(tmp_path: Path, damaged: bytes) -> None:
    """The complete entry is as short as an entry can be."""
    last = entry(3, CLOSE_SESSION, b"")

    with pytest.raises(DamagedFile) as raised:
        load_with_log(tmp_path, creating(1), damaged, last)

    assert (raised.value.name, raised.value.offset) == ("log.1", HEADER_BYTES + len(creating(1)))
    assert load_with_log(tmp_path, creating(1), creating(2), last).zxid == 3


@pytest.mark.parametrize("padding", [0, 100])
def test_entry_that_is_cut_at_any_byte_is_the_end_of_the_log(padding: int) -> None:
    """Its data looks like another entry, except for the checksum."""
    first, last = creating(1), creating(2, with_flipped_bit(entry(3, CLOSE_SESSION, b""), 7))

    for length in range(8, len(last)):  # the first bytes are zeros, like the padding
        log = TransactionLogFile(log_file(first, last[:length], padding=padding))

        assert (zxids_in(log), log.torn_at) == ([1], HEADER_BYTES + len(first))


def test_zeros_in_data_are_not_taken_for_padding(tmp_path: Path) -> None:
    found = load_with_log(tmp_path, creating(1, LONG_ZEROS), creating(2), LONG_ZEROS)

    assert (found.zxid, found.warnings) == (2, [])
    assert found.tree.znodes["/1"].data == LONG_ZEROS


def test_log_without_padding_is_read_to_its_end(tmp_path: Path) -> None:
    log = log_file(creating(1, LONG_ZEROS), padding=0)

    found = read(written(tmp_path, {"log.1": log}))

    assert (found.zxid, found.warnings) == (1, [])


@pytest.mark.parametrize(
    "unfinished", [b"", bytes(100), log_file(creating(2)[:30])], ids=["empty", "only padding", "half an entry"]
)
def test_unfinished_log_is_skipped_with_a_warning_unless_it_leaves_a_gap(tmp_path: Path, unfinished: bytes) -> None:
    found = read(written(tmp_path, {"log.1": log_file(creating(1)), "log.2": unfinished}))

    assert (found.zxid, len(found.warnings)) == (1, 1)
    with pytest.raises(DamagedFile, match="zxid 0x3 after 0x1"):
        read(written(tmp_path, {"log.3": log_file(creating(3))}))


@pytest.mark.parametrize(
    ("last", "after_gap", "following"),
    [
        pytest.param(5, 7, 6, id="one transaction"),
        pytest.param(EPOCH + 5, 2 * EPOCH + 2, 2 * EPOCH + 1, id="first transaction of an epoch"),
        pytest.param(EPOCH + 5, 2 * EPOCH + 6, 3 * EPOCH + 1, id="same counter in another epoch"),
        pytest.param(EPOCH + 5, 2 * EPOCH + (1 << 31) + 1, 2 * EPOCH + 1, id="half an epoch"),
        pytest.param(2 * EPOCH, 2 * EPOCH + 2, 2 * EPOCH + 1, id="snapshot at the start of an epoch"),
    ],
)
def test_gap_after_the_snapshot_is_refused(tmp_path: Path, last: int, after_gap: int, following: int) -> None:
    written(
        tmp_path, {f"snapshot.{last:x}": snapshot().finished(), f"log.{after_gap:x}": log_file(creating(after_gap))}
    )

    with pytest.raises(DamagedFile, match="the transactions between them are missing"):
        read(tmp_path)
    (tmp_path / f"version-2/log.{after_gap:x}").unlink()
    assert read(written(tmp_path, {f"log.{following:x}": log_file(creating(following))})).zxid == following


@pytest.mark.parametrize(
    "snapshots",
    [
        pytest.param({"snapshot.0": snapshot().finished(digest=(3, 2, 1))}, id="digest"),
        pytest.param({"snapshot.0": snapshot().finished(digest=(3, 3, 1))}, id="digest of a later version"),
        pytest.param({"snapshot.0": seal(snapshot().finished() + struct.pack(">qi", 3, 1) + text("ff"))}, id="of v1"),
        pytest.param({"snapshot.0": snapshot().finished(zxid=3)}, id="zxid"),
        pytest.param({"snapshot.0": snapshot().finished(digest=(0, 2, 0), zxid=3)}, id="empty digest and zxid"),
        pytest.param(
            {"snapshot.0": snapshot().finished(zxid=1), "snapshot.2": b"", "snapshot.3": b""}, id="unfinished"
        ),
        pytest.param({"snapshot.0": snapshot().finished(zxid=3), "snapshot.2": b""}, id="zxid after unfinished"),
        pytest.param({"snapshot.2": b"", "snapshot.3": b""}, id="only unfinished"),
    ],
)
def test_log_must_reach_the_last_zxid_that_a_snapshot_names(tmp_path: Path, snapshots: dict[str, bytes]) -> None:
    written(tmp_path, {**snapshots, "log.1": log_file(creating(1), creating(2))})

    with pytest.raises(BootstrapError, match="logs are missing"):
        read(tmp_path)
    assert read(written(tmp_path, {"log.3": log_file(creating(3))})).zxid == 3


def test_only_the_newest_snapshot_and_the_logs_from_its_zxid_on_are_read(tmp_path: Path) -> None:
    """The names are hexadecimal numbers, so their alphabetical order is wrong."""
    files = {
        "snapshot.f": b"damaged" + snapshot().finished(),
        "snapshot.fd": b"damaged" + snapshot().finished(),
        "snapshot.100": snapshot().finished(),
        "log.e": b"damaged",
        "log.ff": log_file(*map(creating, range(0xFF, 0x102))),
        "log.102": log_file(creating(0x102)),
    }

    found = read(written(tmp_path, files))

    assert found.tree.znodes["/"].children == {"/zookeeper", "/101", "/102"}


def test_logs_are_read_from_the_log_directory(tmp_path: Path) -> None:
    """The dataDir still has a log from the time before the server got its dataLogDir."""
    logs = tmp_path / "logs"
    logs.mkdir()
    written(tmp_path, {"snapshot.1": snapshot().finished(), "log.1": log_file(creating(1))})

    found = read(tmp_path, written(logs, {"log.2": log_file(creating(2))}))

    assert (found.zxid, found.warnings) == (2, [])


@pytest.mark.parametrize("subdirectory", ["", "version-2"])
def test_log_directory_without_logs_is_refused(tmp_path: Path, subdirectory: str) -> None:
    """Docker mounts a new, empty volume if a volume's name is mistyped."""
    logs = tmp_path / "logs"
    (logs / subdirectory).mkdir(parents=True)
    written(tmp_path, {"snapshot.1": snapshot().finished()})

    with pytest.raises(BootstrapError, match=r"logs(/version-2)? has no log: name the server's dataLogDir"):
        read(tmp_path, logs)


def test_snapshot_alone_is_read_if_its_directory_is_named_as_log_directory(tmp_path: Path) -> None:
    written(tmp_path, {"snapshot.1": snapshot().finished()})

    found = read(tmp_path, tmp_path / ".." / tmp_path.name)

    assert "writes after the snapshot are not imported" in found.warnings[0]


@pytest.mark.parametrize(
    "content",
    [
        pytest.param(with_flipped_bit(snapshot().finished(), 100), id="checksum"),
        pytest.param(seal(b"ZKLG" + snapshot().content[4:] + text("/")), id="magic"),
        pytest.param(seal(with_flipped_bit(snapshot().content, 7) + text("/")), id="version"),
        pytest.param(snapshot().znode("/a").znode("/a").finished(), id="znode twice"),
        pytest.param(snapshot().znode("/a/b").znode("/a").finished(), id="child before its parent"),
        pytest.param(SnapshotFile().finished(), id="no root"),
        pytest.param(seal(snapshot().finished(digest=(1, 2, 3), zxid=1)), id="unknown section"),
    ],
)
def test_malformed_snapshot_is_refused_although_an_older_one_exists(tmp_path: Path, content: bytes) -> None:
    written(tmp_path, {"snapshot.0": snapshot().finished(), "snapshot.1": content, "log.1": log_file(creating(1))})

    with pytest.raises(DamagedFile, match=r"snapshot\.1"):
        read(tmp_path)
    assert read(written(tmp_path, {"snapshot.1": snapshot().znode("/a").znode("/a/b").finished()})).zxid == 1


def test_compressed_snapshot_is_read_if_complete_skipped_if_unfinished_and_refused_if_damaged(tmp_path: Path) -> None:
    compressed = gzip.compress(snapshot().znode("/compressed").finished())
    written(tmp_path, {"snapshot.0": snapshot().finished(), "log.1": log_file(creating(1))})

    assert "/compressed" in read(written(tmp_path, {"snapshot.1.gz": compressed})).tree.znodes
    assert "/1" in read(written(tmp_path, {"snapshot.1.gz": compressed[:-20]})).tree.znodes
    with pytest.raises(DamagedFile, match="not a valid gzip file"):
        read(written(tmp_path, {"snapshot.1.gz": with_flipped_bit(compressed, len(compressed) - 5)}))


def test_snappy_snapshot_is_refused_and_not_skipped(tmp_path: Path) -> None:
    assert load_with_log(tmp_path, creating(1)).zxid == 1

    with pytest.raises(BootstrapError, match="compressed with snappy"):
        read(written(tmp_path, {"snapshot.1.snappy": b"\x82SNAPPY"}))


@pytest.mark.parametrize(
    ("sound", "malformed"),
    [
        pytest.param((DELETE, text("/a")), (99, b""), id="unknown type"),
        pytest.param((DELETE, text("/a")), (DELETE, text("/a") + b"?"), id="less than a digest left over"),
        pytest.param((DELETE, text("/a")), (DELETE, text("/a") + bytes(13)), id="more than a digest left over"),
        pytest.param((DELETE, text("/a")), (DELETE, text(b"/\xff")), id="path that is not UTF-8"),
        pytest.param((DELETE, text("/a")), (DELETE, text("/a")[:-1]), id="path beyond the entry"),
        pytest.param(
            (SET_DATA, set_data("/a", None, 1)),
            (SET_DATA, text("/a") + struct.pack(">i", -4)),
            id="negative length",
        ),
        pytest.param(
            (SET_ACL, set_acl("/a", BOB, 1)), (SET_ACL, set_acl("/a", BOB, 1)[:-6]), id="ACL beyond the entry"
        ),
        pytest.param((MULTI, multi()), (MULTI, multi((MULTI, multi()))), id="multi in a multi"),
        pytest.param(
            (MULTI, multi((DELETE, text("/a")))),
            (MULTI, multi((DELETE, text("/a") + b"?"))),
            id="left over in a multi",
        ),
    ],
)
def test_malformed_transaction_with_a_valid_checksum_is_refused(
    tmp_path: Path, sound: tuple[int, bytes], malformed: tuple[int, bytes]
) -> None:
    assert load_with_log(tmp_path, entry(1, *sound), creating(2)).zxid == 2
    with pytest.raises(DamagedFile, match=r"log\.1"):
        load_with_log(tmp_path, entry(1, *malformed), creating(2))
