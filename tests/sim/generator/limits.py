"""The server's limits as parameters of a run, as FoundationDB's simulator draws its "knobs".

A server divides long work into steps, long lists into messages, and refuses what exceeds its limits. The code for the
second step, the second message or the refusal runs only with thousands of znodes or megabytes of data, and a simulated
run has neither. So each seed makes the limits small instead:

    scale      All limits in `SCALED` are divided by the same number. They depend on each other: for example, a message
               between members must have room for several requests of the maximum length.
    smallest   Each limit in `SMALLEST` may then be lowered by itself, down to the given value.
    recipes    Runs with a replicated log also lower limits of the client's recipes (`OF_RECIPES`).

The limits are constants in the modules that enforce them, and `applied` replaces these constants for the duration of a
run. A limit that is passed through constructors would cost time in every request, and only the simulator would use it.
"""

import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from importlib import import_module
from random import Random
from types import ModuleType
from typing import Final, TypeAlias

Limits: TypeAlias = Mapping[str, int]
"""Values of the limits that differ from production, by the name of their constant below `coord`; for a recipe, below
`coord_client`."""

REQUEST_BYTES: Final = "config.MAX_FRAME_BYTES"

SCALED: Final = (
    REQUEST_BYTES,
    "backends.crdt.deltas.MAX_UNACKNOWLEDGED_CHARACTERS",
    "backends.crdt.exchange.MAX_PART_BYTES",
    "crdt.delta.MAX_BYTES",
    "raft.types.MAX_BATCH_BYTES",
    "frontend.command_queue.MAX_SEALED_BYTES",
    "config.LARGEST_FRAME_BYTES",
    "config.MAX_BATCH_BYTES",
    "config.MAX_OUTSTANDING_BYTES",
    "config.MAX_WAITING_BYTES",
    "config.SNAPSHOT_LOG_BYTES",
    "audit.MAX_UNDECIDED_BYTES",
    "replica.operations.backups.MAX_READ_BYTES",
    "frontend.connection.MAX_ANSWERED_BYTES",
    "frontend.connection.MAX_LARGE_BYTES",
    "frontend.connection.MAX_UNSENT_BYTES",
    "frontend.connection.MAX_QUEUED_BYTES",
    "frontend.flow.intake.MAX_UNREAD_BYTES",
    "frontend.handlers.changes.MAX_PAGE_BYTES",
    "frontend.handlers.listings.MAX_CACHED_BYTES",
    "config.PIECE_BYTES",
    "storage.recovery.WINDOW_BYTES",
    "storage.snapshot_files.SYNC_BYTES",
    "storage.wal.ROOM_CHECK_BYTES",
    "storage.wal.ZERO_AHEAD_BYTES",
    "transport.codec.MAX_CHUNK_BYTES",
    "transport.codec.MAX_FRAME_BYTES",
    "tree.admission.MAX_COMMAND_BYTES",
    "tree.commands.MAX_BLOCK_BYTES",
    "tree.leases.MAX_LEASES_BYTES",
    "tree.leases.MAX_SESSIONS_BYTES",
    "tree.watches.MAX_WATCH_BYTES",
)

SMALLEST: Final = {
    # Sizes of steps, batches, messages and caches. Clients notice nothing but delays.
    "raft.types.MAX_BATCHES": 1,
    "frontend.command_queue.MAX_SEALED_BYTES": 1,
    "replica.integrity.state_comparison.ROWS": 2,
    "config.MAX_BATCH_BYTES": 1,
    "durations.NEWEST_KEPT": 2,
    "replica.event_log.KEPT": 1,
    "replica.event_log.MAX_QUOTED": 1,
    "frontend.connection.LONG_WRITE_BYTES": 1,
    "frontend.connection.MAX_LARGE_BYTES": 1,
    "frontend.connection.MAX_QUEUED_BYTES": 1,
    "frontend.connection.SMALL_BYTES": 64,
    "frontend.flow.output.MAX_CHUNKS": 1,
    "frontend.sessions.keep_alives.MAX_PINGS": 2,
    "frontend.flow.intake.MAX_UNREAD_BYTES": 1,
    "frontend.flow.intake._SLICE_BYTES": 1,
    "frontend.handlers.listings.CHUNK": 1,
    "frontend.handlers.listings.MAX_CACHED_BYTES": 100,
    "frontend.handlers.listings.MAX_ENCODED": 2,
    "frontend.handlers.listings.MIN_CACHED_CHILDREN": 1,
    "frontend.handlers.listings.ATTEMPTS_PER_SPEEDUP": 1,
    "frontend.pages.MAX_PAGE_CHARACTERS": 1,
    "frontend.pages.MAX_PAGE_ITEMS": 1,
    "frontend.handlers.reads.MAX_COMPARED": 1,
    "frontend.handlers.reads.MAX_QUEUED_CHILDREN": 1,
    "frontend.handlers.reads.MAX_RESTARTS": 1,
    "frontend.handlers.reads._SMALL_DATA": 1,
    "frontend.handlers.reads._WATCHES_IN_STEP": 1,
    "frontend.flow.reply_queue.COUNTED_BYTES": 1,
    "frontend.dispatcher.LONG_MULTI_BYTES": 1,
    "frontend.router.LONG_READ_BYTES": 256,
    "frontend.router.MAX_CACHED_REQUEST_BYTES": 1,
    "frontend.router.MAX_CACHED_ROUTES": 1,
    "frontend.visibility.MAX_CHECKED_ENTRIES": 1,
    "replica.leadership.expiry.MAX_CHECKED_ZNODES": 1,
    "backends.crdt.deltas.MAX_REBUILT": 2,
    "backends.crdt.exchange.MAX_PART_CHANGES": 2,
    "frontend.read_index._STEP": 1,
    "replica.command_sender.MAX_EARLY_BLOCKS": 1,
    "replica.command_sender.MAX_UNCHECKED_BYTES": 1,
    "replica.applier.MAX_ENDED": 1,
    "replica.snapshots.installer.CHUNKS_UNDER_WAY": 1,
    "replica.snapshots.compaction.MAX_COMPACTED_BATCHES": 1,
    "replica.snapshots.writer.MAX_LOG_GROWTH_FACTOR": 1,
    "replica.snapshots.writer.PIECES_UNDER_WAY": 1,
    "replica.status.MAX_SUBTREES": 1,
    "storage.recovery.WINDOW_BYTES": 512,
    "storage.snapshot_files.SYNC_BYTES": 1,
    "storage.wal.MIN_ZEROS_BYTES": 512,
    "storage.wal.ROOM_CHECK_BYTES": 1,
    "storage.wal.ZERO_AHEAD_BYTES": 512,
    "tree.acl._MAX_REMEMBERED_ENTRIES": 1,
    "tree.acl._MAX_REMEMBERED_LENGTH": 1,
    "tree.commands.MAX_BLOCK_BYTES": 1,
    "tree.commands.MAX_BLOCK_COUNT": 1,
    "tree.commands.MAX_IDS": 1,
    "tree.commands.MAX_REMEMBERED_ACL_BYTES": 1,
    "tree.leases.MAX_HEAP_ENTRIES_PER_STEP": 1,
    "tree.leases.MAX_SORTED": 1,
    "tree.leases.SPARE_DEADLINES": 1,
    "tree.leases.ZNODES_NAMED": 1,
    "tree.outcomes.MAX_EVENTS_PER_STEP": 1,
    "tree.outcomes.STEP": 1,
    "tree.outcomes.STEP_BYTES": 1,
    "tree.sizes.MAX_PENDING_PARENTS": 1,
    "tree.snapshots.MAX_COPIED_LEASES": 1,
    "tree.snapshots.MAX_COPIED_ZNODES": 1,
    "tree.snapshots.MAX_LEASES": 1,
    "tree.snapshots.MAX_PARENTS": 1,
    "tree.tree.SAMPLED_ZNODES": 1,
    "tree.watches.MAX_DROPPED": 1,
    "tree.znode.MAX_CACHED_DATA_BYTES": 1,
    # Limits above which the server refuses a request, closes a connection, or forgets. The workloads can still proceed.
    "crdt.delta.MAX_ADDITIONS": 4,
    "crdt.delta.MAX_CLIENTS": 16,
    "crdt.delta.MAX_ENTRIES": 4,
    "crdt.delta.MAX_UNACKNOWLEDGED": 2,
    "crdt.entries.MAX_SIBLINGS": 4,
    "config.MAX_WAITING_BYTES": 20_000,
    "audit.MAX_UNDECIDED_BYTES": 1,
    "replica.operations.proofs.MAX_WAITING": 1,
    "frontend.handlers.reads.MAX_READS": 2,
    "frontend.handlers.reads.LONG_STEP_READS": 100,
    "frontend.handlers.reads.MAX_LONG_STEPS": 2,
    "tree.leases.MAX_IDENTITIES": 1,
    "tree.leases.SMALL_BYTES": 1,
    "tree.members.MAX_MEMBERS": 12,
    # The history from which watches resume.
    "frontend.handlers.changes.MAX_COMPARED_ZNODES": 1,
    "frontend.handlers.changes.MAX_PAGE_BYTES": 1,
    "frontend.handlers.changes.MAX_PAGE_WORK": 30,
    "tree.change_history.SEGMENT_BYTES": 1,
    "tree.change_history.WATCH_HISTORY_BYTES": 5000,
}

OF_RECIPES: Final = {
    "recipes.log.appender.DELETED_MARKERS": 2,
    "recipes.log.appender.KEPT_MARKERS": 1,
    "recipes.log.appender.MAX_CONCURRENT_APPENDS": 1,
    "recipes.log.layout.SEGMENT_ENTRIES": 3,
    "recipes.log.log.DELETED_ENTRIES": 2,
    "recipes.log.reader.READ_AHEAD": 1,
    "recipes.replicated.machine.DIGESTED_BYTES_PER_ENTRY": 16,
    "recipes.replicated.machine.KEPT_DIGESTS": 1,
    "recipes.replicated.replica.MAX_BATCH_BYTES": 60,
    "recipes.replicated.snapshots.CHUNK_BYTES": 100,
    "recipes.replicated.snapshots.DELETED_CHUNKS": 1,
}
"""Smallest values of the limits of the log and of the state machine."""

SIMULATED: Final = tuple(
    f"coord.{package}"
    for package in (
        "audit",
        "backends",
        "config",
        "crdt",
        "durations",
        "frontend",
        "raft",
        "replica",
        "sim",
        "storage",
        "transport",
        "tree",
    )
)
"""Packages of the product whose code runs in the simulator."""

HARNESS: Final = tuple(
    f"tests.sim.{package}"
    for package in (
        "checks",
        "cluster",
        "consistency",
        "faults",
        "generator",
        "programs",
        "run",
        "workloads",
    )
)
"""Packages around the simulated cluster. The limits that they import must have the values of the run as well."""


def _home_of(limit: str) -> tuple[ModuleType, str]:
    module, _, name = limit.rpartition(".")
    return import_module(f"{'coord_client' if limit in OF_RECIPES else 'coord'}.{module}"), name


PRODUCTION: Final[Limits] = {limit: getattr(*_home_of(limit)) for limit in (*SCALED, *SMALLEST)}


def scaled(scale: int) -> dict[str, int]:
    """Return the limits of a server that is `scale` times smaller than in production."""
    return {limit: PRODUCTION[limit] // scale for limit in SCALED} if scale > 1 else {}


def draw_limits(rng: Random, scale: int) -> dict[str, int]:
    """Draw the limits of a run. Some seeds lower none of them below the scale, and some nearly all."""
    limits, share = scaled(scale), rng.choice((0.0, 0.2, 0.5, 0.9))
    for limit, smallest in SMALLEST.items():
        if rng.random() < share:
            limits[limit] = min(smallest * rng.choice((1, 1, 1, 2, 4, 16)), value_of(limits, limit))
    return limits


def draw_recipe_limits(rng: Random) -> dict[str, int]:
    """Draw the limits of the recipes. Each limit is small in half of the runs."""
    return {limit: least * rng.choice((1, 1, 2, 4)) for limit, least in OF_RECIPES.items() if rng.random() < 0.5}


def value_of(limits: Limits, limit: str) -> int:
    """Return the value that a limit has in a run with `limits`."""
    return limits.get(limit, PRODUCTION[limit])


def holders_of(limit: str) -> list[ModuleType]:
    """Return the module that defines a limit, and the simulated modules that have imported it."""
    home, name = _home_of(limit)
    packages = ("coord_client.recipes",) if limit in OF_RECIPES else SIMULATED + HARNESS
    modules = [module for package, module in list(sys.modules.items()) if package.startswith(packages)]
    return [module for module in modules if vars(module).get(name) is getattr(home, name)]


@contextmanager
def applied(limits: Limits) -> Iterator[None]:
    """Give the server's constants these values within the scope. This affects all servers in the process."""
    changes = [
        (vars(module), limit.rpartition(".")[2], value)
        for limit, value in limits.items()
        for module in holders_of(limit)
    ]
    before = [(namespace, name, namespace[name]) for namespace, name, _ in changes]
    for namespace, name, value in changes:
        namespace[name] = value
    try:
        yield
    finally:
        for namespace, name, value in before:
            namespace[name] = value
