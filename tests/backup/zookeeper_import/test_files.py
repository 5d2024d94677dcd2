"""Files of all releases can be read. Damage is reported with file and offset, or has no effect."""

import struct
from pathlib import Path

import pytest

from coord.backup.errors import BootstrapError
from coord.backup.zookeeper_import.files import ServerFiles
from coord.backup.zookeeper_import.old_tree import CONTAINER, decode_ttl
from coord.server.storage.errors import DamagedFile
from tests.backup.zookeeper_import.damage import damaged, is_refused
from tests.backup.zookeeper_import.sample_files import (
    BOB,
    CHECK,
    CLOSE_SESSION,
    CONTAINER_TYPE,
    CREATE,
    CREATE2,
    CREATE_SESSION,
    DELETE,
    DELETE_CONTAINER,
    ERROR,
    MULTI,
    RECONFIG,
    SET_ACL,
    SET_DATA,
    TIMEOUT,
    TTL,
    load_with_log,
    read,
    snapshot,
    written,
)
from tests.backup.zookeeper_import.writing import (
    OPEN,
    acl,
    create,
    entry,
    log_file,
    multi,
    set_data,
    text,
)


def test_digest_of_credentials_without_a_colon_loses_its_name(tmp_path: Path) -> None:
    """The name is the password, and the identity that these credentials have in coord has no name."""
    hashed = "5en6G6MezRroT3XKqkdPOmY/BfQ="

    found = load_with_log(
        tmp_path, entry(1, CREATE, create("/a", b"", 1, entries=[(31, "digest", f"secret:{hashed}")]))
    )

    assert found.tree.znodes["/a"].acl == ((31, "digest", f":{hashed}"),)


def test_files_of_3_4_are_read(tmp_path: Path) -> None:
    """They have no digests, and closeSession does not list the session's znodes."""
    found = load_with_log(
        tmp_path,
        entry(1, CREATE_SESSION, TIMEOUT, session=77),
        entry(2, CREATE, create("/a", b"one", 1), time_ms=1000),
        entry(3, CREATE, create("/a/held", None, 1, ephemeral=True), session=77),
        entry(4, SET_DATA, set_data("/a", b"two", 1), time_ms=2000),
        entry(5, SET_ACL, text("/a") + acl(BOB) + struct.pack(">i", 1)),
        entry(6, ERROR, struct.pack(">i", -101)),
        entry(7, CLOSE_SESSION, b"", session=77),
    )

    one = found.tree.znodes["/a"]
    assert (one.data, one.version, one.aversion, one.cversion, len(one.children)) == (b"two", 1, 1, 1, 0)
    assert (one.czxid, one.mzxid, one.pzxid, one.ctime, one.mtime) == (2, 4, 7, 1000, 2000)
    assert one.acl == tuple(BOB)
    assert "/a/held" not in found.tree.znodes
    assert not found.tree.sessions
    assert (found.zxid, found.transactions, found.recorded_digest, found.warnings) == (7, 7, None, [])


def test_all_transaction_types_are_read(tmp_path: Path) -> None:
    found = load_with_log(
        tmp_path,
        entry(1, CONTAINER_TYPE, text("/c") + text(b"") + acl(OPEN) + struct.pack(">i", 1)),
        entry(2, TTL, text("/t") + text(b"") + acl(OPEN) + struct.pack(">iq", 2, 5000)),
        entry(3, CREATE2, create("/x", b"", 3)),
        entry(4, MULTI, multi((CREATE, create("/m", b"", 4)), (CHECK, text("/m") + TIMEOUT), (DELETE, text("/x")))),
        entry(5, MULTI, multi((CREATE, create("/no", b"", 5)), (ERROR, struct.pack(">i", -103)))),
        entry(6, CREATE, create("/gone", b"", 5)),
        entry(7, DELETE_CONTAINER, text("/gone")),
        entry(8, RECONFIG, set_data("/zookeeper", b"config", -1)),
    )

    assert found.tree.znodes.keys() == {"/", "/zookeeper", "/zookeeper/quota", "/c", "/t", "/m"}
    assert found.tree.znodes["/c"].owner == CONTAINER
    assert decode_ttl(found.tree.znodes["/t"].owner) == 5000
    assert found.tree.znodes["/zookeeper"].version == -1
    assert found.tree.znodes["/"].cversion == 5


@pytest.mark.parametrize("ttl_ms", [0, 2**40, -(2**63)])
def test_impossible_ttl_is_refused(tmp_path: Path, ttl_ms: int) -> None:
    with pytest.raises(DamagedFile, match="TTL"):
        load_with_log(tmp_path, entry(1, TTL, text("/t") + text(b"") + acl(OPEN) + struct.pack(">iq", 1, ttl_ms)))


def test_digest_before_final_error_is_compared(tmp_path: Path) -> None:
    """An error has no digest and changes nothing."""
    made = entry(1, CREATE, create("/a", b"", 1) + struct.pack(">iq", 2, 4711))

    found = load_with_log(tmp_path, made, entry(2, ERROR, struct.pack(">i", -110)))

    assert found.recorded_digest == 4711


def test_digest_of_snapshot_at_start_of_epoch_is_compared(tmp_path: Path) -> None:
    """The new epoch has no transactions yet."""
    base = snapshot().finished(digest=(0x1_0000_0007, 2, 4711))

    found = read(written(tmp_path, {"snapshot.200000000": base, "log.100000007": log_file()}))

    assert found.recorded_digest == 4711


def test_digest_of_snapshot_is_compared_after_errors(tmp_path: Path) -> None:
    errors = [entry(n, ERROR, struct.pack(">i", -110)) for n in (1, 2)]

    found = load_with_log(tmp_path, *errors, base=snapshot().finished(digest=(1, 2, 4711)))

    assert found.recorded_digest == 4711


@pytest.mark.parametrize("digest", [b"", struct.pack(">iq", 2, 4711)], ids=["no digest", "digest"])
@pytest.mark.parametrize("paths", [[], ["/abc"], ["/a", "/b"], None], ids=["none", "one", "two", "not told"])
def test_close_session_with_and_without_paths_is_read(tmp_path: Path, paths: list[str] | None, digest: bytes) -> None:
    """Paths are listed from 3.6 on, if so configured. One path can be as long as a digest."""
    body = b"" if paths is None else struct.pack(">i", len(paths)) + b"".join(map(text, paths))
    creates = [entry(n, CREATE, create(path, b"", n, ephemeral=True)) for n, path in enumerate(["/abc", "/a", "/b"], 1)]

    found = load_with_log(tmp_path, *creates, entry(4, CLOSE_SESSION, body + digest))

    assert not {"/abc", "/a", "/b"} & found.tree.znodes.keys()
    assert found.recorded_digest == (4711 if digest else None)


@pytest.mark.parametrize("form", [{}, {"digest": (5, 2, 1)}, {"zxid": 5}, {"digest": (5, 2, 1), "zxid": 5}], ids=str)
def test_snapshots_of_all_releases_are_read(tmp_path: Path, form: dict[str, int]) -> None:
    base = snapshot({9: 30_000}).znode("/a", b"x", acl=2, zxid=4, owner=9).finished(**form)

    found = read(written(tmp_path, {"snapshot.5": base, "log.4": log_file(entry(4, CREATE, create("/a", b"x", 9)))}))

    assert found.tree.sessions == {9: 30_000}
    assert found.tree.ephemerals == {9: {"/a": None}}
    assert found.tree.znodes["/a"].acl == tuple(BOB)
    assert found.recorded_digest == (1 if "digest" in form else None)


def test_changes_already_in_snapshot_are_applied_again(tmp_path: Path) -> None:
    """The snapshot was started at zxid 1, and written while 2 to 6 were applied: some znodes already have these
    changes."""
    base = snapshot().znode("/new", b"later", acl=7, zxid=5, version=0).finished()
    found = load_with_log(
        tmp_path,
        entry(1, CREATE, create("/old", b"", 1)),
        entry(2, CREATE, create("/old/child", b"", 1)),
        entry(3, DELETE, text("/old/child")),
        entry(4, DELETE, text("/old")),
        entry(5, CREATE, create("/new", b"later", 2, entries=BOB)),
        entry(6, SET_DATA, set_data("/elsewhere", b"", 3)),
        base=base,
    )

    root, new = found.tree.znodes["/"], found.tree.znodes["/new"]
    assert "/old" not in found.tree.znodes
    assert (root.cversion, root.pzxid) == (2, 5)
    assert (new.data, new.acl) == (b"later", tuple(BOB))


def test_recreated_znode_has_only_current_children(tmp_path: Path) -> None:
    """The snapshot was started at zxid 2, but contains the later /a with another child; the log has both versions of
    /a."""
    base = snapshot().znode("/a", zxid=5, cversion=1, pzxid=6).znode("/a/new", b"mine", zxid=6, owner=7).finished()
    entries = [
        entry(1, CREATE, create("/a", b"", 1)),
        entry(2, CREATE, create("/a/old", b"", 1)),
        entry(3, DELETE, text("/a/old")),
        entry(4, DELETE, text("/a")),
        entry(5, CREATE, create("/a", b"", 2)),
        entry(6, CREATE, create("/a/new", b"mine", 1, ephemeral=True), session=7),
    ]

    found = read(written(tmp_path, {"snapshot.2": base, "log.1": log_file(*entries)}))

    assert found.tree.znodes["/a"].children == {"/a/new"}
    assert found.tree.ephemerals == {7: {"/a/new": None}}


def test_recreated_ephemeral_znode_keeps_new_state(tmp_path: Path) -> None:
    """Up to 3.5 a closeSession does not list the session's znodes, and the snapshot already has a later znode with the
    same name."""
    base = snapshot({7: 30_000, 8: 30_000}).znode("/a", b"second", zxid=5, owner=8).finished()
    entries = [
        entry(2, CREATE, create("/a", b"first", 1, ephemeral=True), session=7),
        entry(3, SET_DATA, set_data("/a", b"changed", 1)),
        entry(4, CLOSE_SESSION, b"", session=7),
        entry(5, CREATE, create("/a", b"second", 2, ephemeral=True), session=8),
    ]

    found = read(written(tmp_path, {"snapshot.1": base, "log.2": log_file(*entries)}))

    one = found.tree.znodes["/a"]
    assert (one.data, one.version, one.czxid, one.owner) == (b"second", 0, 5, 8)


def test_closed_session_updates_parent_of_znode_missing_in_snapshot(tmp_path: Path) -> None:
    """The session was closed after the parent was written to the snapshot, and before the znode would have been."""
    closed = entry(2, CLOSE_SESSION, struct.pack(">i", 1) + text("/a/held"), session=7)
    base = snapshot({7: 30_000}).znode("/a", zxid=1, cversion=1).finished()

    found = read(written(tmp_path, {"snapshot.1": base, "log.2": log_file(closed)}))

    assert found.tree.znodes["/a"].pzxid == 2


@pytest.mark.ci
def test_unfinished_transaction_is_dropped_with_warning(tmp_path: Path) -> None:
    first, last = entry(1, CREATE, create("/a", b"", 1)), entry(2, CREATE, create("/b", b"BBB", 2))
    base = {"snapshot.0": snapshot().finished()}
    for padding in (0, 100):
        for length in range(1, len(last)):
            torn = log_file(first, last[:length], padding=padding)
            found = read(written(tmp_path, base | {"log.1": torn}))
            if last[:length].strip(b"\0"):
                assert f"at offset {16 + len(first)}, was not finished" in found.warnings[0]
            assert (found.zxid, "/b" in found.tree.znodes) == (1, False)


def test_log_after_unfinished_transaction_continues(tmp_path: Path) -> None:
    torn = log_file(entry(1, CREATE, create("/a", b"", 1)), entry(2, CREATE, create("/never", b"", 2))[:-9])
    files = {"snapshot.0": snapshot().finished(), "log.1": torn, "log.2": log_file(entry(2, DELETE, text("/a")))}

    found = read(written(tmp_path, files))

    assert found.zxid == 2
    assert not {"/a", "/never"} & found.tree.znodes.keys()


def test_zxids_have_no_gap_within_epoch(tmp_path: Path) -> None:
    epoch = 3000 << 32
    entries = [entry(n, CREATE, create(f"/{n:x}", b"", 1)) for n in (1, 2, epoch + 1, epoch + 2, epoch + 4)]
    assert load_with_log(tmp_path, *entries[:4]).zxid == epoch + 2
    with pytest.raises(DamagedFile, match=r"log\.1, offset \d+: zxid 0xbb800000004 after 0xbb800000002"):
        load_with_log(tmp_path, *entries)


@pytest.mark.parametrize("form", [{"digest": (9, 2, 1)}, {"zxid": 9}], ids=["3.6", "3.9 without digests"])
def test_missing_logs_are_detected(tmp_path: Path, form: dict[str, int]) -> None:
    base = snapshot().finished(**form)
    written(tmp_path, {"snapshot.5": base})
    with pytest.raises(BootstrapError, match="name the server's dataLogDir with --log-dir"):
        read(tmp_path)
    with pytest.raises(BootstrapError, match="end with zxid 0x5, and a snapshot has data from 0x9"):
        read(tmp_path, tmp_path)
    written(tmp_path, {"log.9": log_file(entry(9, DELETE, text("/a")))})
    with pytest.raises(DamagedFile, match="zxid 0x9 after 0x5: the transactions between them are missing"):
        read(tmp_path)


@pytest.mark.parametrize("missing", [20, 13], ids=["part of the znodes", "all behind the znodes"])
def test_unfinished_snapshot_is_skipped_if_logs_are_complete(tmp_path: Path, missing: int) -> None:
    log = log_file(*(entry(n, CREATE, create(f"/{n}", b"", n)) for n in (1, 2, 3)))
    files = {"snapshot.0": snapshot().finished(), "log.1": log, "snapshot.3": snapshot().finished()[:-missing]}

    found = read(written(tmp_path, files))

    assert found.snapshot == tmp_path / "version-2/snapshot.0"
    assert "snapshot.3 was not finished" in found.warnings[0]
    assert "/3" in found.tree.znodes
    written(tmp_path, {"snapshot.4": b""})
    with pytest.raises(BootstrapError, match="a snapshot has data from 0x4"):
        read(tmp_path)


@pytest.mark.parametrize(
    ("first", "others"),
    [(1, {}), (0x1_0000_0001, {"currentEpoch": b"1"}), (1, {"snapshot.1": b"ZKSN"})],
    ids=["standalone", "ensemble", "unfinished first snapshot"],
)
def test_logs_from_the_first_transaction_need_no_snapshot(tmp_path: Path, first: int, others: dict[str, bytes]) -> None:
    entries = [entry(first, CREATE, create("/a", b"", 1)), entry(first + 1, SET_DATA, set_data("/a", b"later", 1))]
    found = read(written(tmp_path, {f"log.{first:x}": log_file(entries[0]), **others}))

    written(tmp_path, {f"log.{first:x}": log_file(*entries)})
    assert ServerFiles(tmp_path, None).read(found) is found

    assert (found.zxid, found.snapshot, found.tree.znodes["/a"].data) == (first + 1, None, b"later")
    assert found.tree == read(written(tmp_path, {"snapshot.0": snapshot().finished()})).tree


@pytest.mark.parametrize(
    ("first", "others"),
    [(2, {}), (0x2_0000_0001, {"currentEpoch": b"2"}), (0x1_0000_0001, {})],
    ids=["later transaction", "later epoch", "only the dataLogDir of an ensemble"],
)
def test_other_logs_need_a_snapshot(tmp_path: Path, first: int, others: dict[str, bytes]) -> None:
    written(tmp_path, {f"log.{first:x}": log_file(entry(first, CREATE, create("/a", b"", 1))), **others})

    with pytest.raises(BootstrapError, match="has no snapshot"):
        read(tmp_path)


def test_directory_without_snapshot_is_refused(tmp_path: Path) -> None:
    with pytest.raises(BootstrapError, match="has no snapshot"):
        read(tmp_path)
    with pytest.raises(BootstrapError, match="no snapshot was ever finished"):
        read(written(tmp_path, {"snapshot.0": b"ZKSN", "log.2": b""}))


@pytest.mark.ci
@pytest.mark.parametrize("mask", [0xFF, 1], ids=["inverted", "one bit"])
def test_damaged_byte_is_reported_with_file_and_offset(tmp_path: Path, mask: int) -> None:
    """Except for unused bytes, such as the padding of a log."""
    files = {
        "snapshot.2": snapshot({7: 30_000}).znode("/a", b"x", zxid=2, owner=7).finished(digest=(2, 2, 3), zxid=2),
        "log.2": log_file(
            entry(2, CREATE, create("/a", b"x", 1)),
            entry(3, CREATE, create("/b", b"B" * 9, 2)),
            entry(4, SET_DATA, set_data("/a", b"BB", 2)),
            padding=40,
        ),
    }
    sound = read(written(tmp_path, files))
    unused = 0
    for name, content in files.items():
        for offset in range(len(content)):
            with damaged(tmp_path / "version-2" / name, offset, mask):
                unused += not is_refused(tmp_path, name, sound)
    assert unused <= 8 + 40, "the number that each log has, and the padding"


def test_wrong_length_is_not_treated_as_unfinished_transaction(tmp_path: Path) -> None:
    """Otherwise all later transactions would be lost with only a warning."""
    entries = [entry(n, CREATE, create(f"/{n}", b"B" * n, n)) for n in range(1, 20)]
    for number in (1, 10, 18, 19):
        whole = log_file(*entries)
        offset = 16 + sum(map(len, entries[: number - 1]))
        for length in (1 << 16, 0x7FFF_FFFF):
            wrong = whole[: offset + 8] + struct.pack(">i", length) + whole[offset + 12 :]
            written(tmp_path, {"snapshot.0": snapshot().finished(), "log.1": wrong})
            with pytest.raises(DamagedFile, match=rf"log\.1, offset {offset}: a transaction has a wrong length"):
                read(tmp_path)
