"""Proofs about the log, through snapshots, restarts and transfers between members."""

from coord.core.proofs import HASH_BYTES, LogHead, is_extension
from coord.core.raft.types import Index
from coord.core.replica.disk_requests import ReadProof
from coord.server.storage.store import Store
from coord_protocol.extensions.operators import LogProof
from tests.server.storage.building import append, truncate
from tests.server.storage.lives import entries, fetch, file_of, live_store, place, restart, save
from tests.server.storage.simulated import SimulatedFiles


def prove(store: Store, committed: int, old_size: int = 0) -> LogProof | Index:
    return store.prove(ReadProof(lambda proof: None, Index(committed), old_size))


def head(store: Store, committed: int) -> LogHead:
    proof = prove(store, committed)
    assert isinstance(proof, LogProof)
    assert proof.root is not None
    return LogHead(proof.zxid, proof.tree_size, proof.root)


def is_extended(store: Store, old: LogHead, committed: int) -> bool:
    proof = prove(store, committed, old.size)
    assert isinstance(proof, LogProof)
    path = proof.consistency or b""
    hashes = [path[start : start + HASH_BYTES] for start in range(0, len(path), HASH_BYTES)]
    return is_extension(old.size, old.hash, proof.tree_size, proof.root or b"", hashes)


def store_with(last: int) -> Store:
    store = live_store(SimulatedFiles())
    for each in entries(1, last):
        store.write([append(each)])
    return store


def test_head_is_that_of_the_committed_log() -> None:
    store = store_with(100)
    first = head(store, 40)
    assert (first.zxid, first.size) == (40, 40)
    assert is_extended(store, first, 40)
    assert is_extended(store, first, 100)

    store.write([truncate(41, *entries(41, 60, term=2))])

    assert is_extended(store, first, 60), "entries that were not committed are not in the log"
    assert not is_extended(store, head(store_with(60), 60), 60)


def test_snapshots_keep_heads_provable_until_the_log_is_deleted() -> None:
    files = SimulatedFiles()
    store = live_store(files)
    for each in entries(1, 200):
        store.write([append(each)])
    heads = {index: head(store, index) for index in (50, 100, 120, 150, 200)}
    for index in (100, 140):
        saved = save(store, place(index), [])
    store.cut_log(saved.keeps_from.index)

    for opened in (store, live_store(files), live_store(files)):
        assert head(opened, 200) == heads[200]
        for index in (100, 120, 150):
            assert is_extended(opened, heads[index], 200)
        deleted = prove(opened, 200, heads[50].size)
        assert isinstance(deleted, int)
        assert 50 < deleted <= 100
        assert prove(opened, 200, deleted - 1) == deleted
        assert isinstance(prove(opened, 200, deleted), LogProof)


def test_member_that_received_a_snapshot_has_the_same_log() -> None:
    leader = store_with(90)
    save(leader, place(70), [])
    other = store_with(10)
    fetch(other, file_of(leader, place(70)))
    other.write([restart(place(70), *entries(71, 90))])

    assert head(other, 90) == head(leader, 90)
    assert is_extended(other, head(leader, 75), 90)
    assert prove(other, 90, head(leader, 60).size) == 70
