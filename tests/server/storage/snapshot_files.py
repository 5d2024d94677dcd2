"""Simulated data directories with two snapshots, for tests that damage them."""

from tests.server.storage.building import append
from tests.server.storage.lives import (
    entries,
    fetch,
    leaders_file,
    live_store,
    place,
    restart,
    save,
    snapshot_path,
    state,
)
from tests.server.storage.simulated import SimulatedFiles

OLD, NEW = snapshot_path(3), snapshot_path(5)


def two_snapshots() -> SimulatedFiles:
    """Return files with snapshots at 3 and 5. The log begins before the older one and ends with 7."""
    files = SimulatedFiles()
    store = live_store(files)
    store.write([append(*entries(1, 7))])
    for index in (3, 5):
        store.cut_log(save(store, place(index), state(entries(1, index))).keeps_from.index)
    store.close()
    return files


def log_begins_at_the_newest() -> SimulatedFiles:
    """Return files with two snapshots. The log was restarted at the newer one, 20, so the older one cannot be used."""
    files = SimulatedFiles()
    store = live_store(files)
    store.write([append(*entries(1, 7))])
    save(store, place(5), state(entries(1, 5)))
    fetch(store, leaders_file())
    store.write([restart(place(20, 2))])
    store.close()
    return files
