"""Tests that the simulator draws each limit of the server, and that a drawn limit takes effect."""

import ast
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from random import Random

import pytest

import coord
from coord.backends.crdt import deltas, exchange
from tests.sim.generator.limits import HARNESS, PRODUCTION, SCALED, SIMULATED, SMALLEST, applied, holders_of
from tests.sim.generator.swarm import draw
from tests.sim.run import run_seed

ROOT = Path(coord.__file__).parent.parent

LIMIT_WORDS = {"MAX", "MIN", "BYTES", "STEP", "KEPT", "CHUNK", "CHUNKS", "ROWS", "PIECES", "BATCHES", "ZNODES"}
"""A constant with one of these words in its name may be a size, count or batch limit."""

NOT_DRAWN = {
    "a length or a number in a format": (
        "backends.crdt.backend.MAX_CLIENT_ID_BYTES",
        "crdt.entries.MAX_TOTAL",
        "raft.configuration.MAX_MEMBER_ID",
        "raft.types.MAX_BATCH_COUNT",
        "raft.types.MAX_NUMBER",
        "frontend.handlers.authentication._NONCE_BYTES",
        "frontend.sessions.passwords.PASSWORD_BYTES",
        "frontend.sessions.passwords.SECRET_BYTES",
        "frontend.handlers.reads._MIN_NAME_BYTES",
        "frontend.handlers.reads._RESULT_BYTES",
        "frontend.reply_encoding.HEAD_BYTES",
        "frontend.reply_encoding._STAT_REPLY_BYTES",
        "storage.identity.MAX_IDENTITY_BYTES",
        "storage.merkle.KEPT_LEAVES",
        "storage.merkle.KEPT_LEVEL",
        "storage.records.LOG_HASH_BYTES",
        "storage.records.SECTOR_BYTES",
        "storage.wal.OTHER_RECORDS_BYTES",
        "transport.codec.SNAPSHOT_CHUNK",
        "tree.admission._MAX_NUMBER",
        "tree.digest.DIGEST_BYTES",
        "tree.machine._BATCH_HEAD_BYTES",
        "tree.machine._BLOCK_HEAD_BYTES",
        "tree.machine._HEAD_BYTES",
        "tree.snapshots.ZNODES",
        "tree.znode.MAX_INT32",
        "tree.znode.MIN_INT32",
    ),
    "an estimate of the cost of an object": (
        "backends.crdt.backend._REPLY_BYTES",
        "tree.merging._BYTES_PER_WORK_UNIT",
        "frontend.connection.SLOT_BYTES",
        "frontend.handlers.listings._PATH_BYTES",
        "frontend.handlers.reads._MAX_ACL_READS",
        "frontend.handlers.reads._NAME_BYTES",
        "readers.link.MESSAGE_BYTES",
        "tree.acl.ENTRY_BYTES",
        "tree.leases.LEASE_BYTES",
        "tree.sizes.ZNODE_BYTES",
        "tree.sizes._SPARSE_ENTRY_BYTES",
        "tree.snapshots.ZNODES_LIKE_A_LEASE",
        "tree.watches.WATCH_BYTES",
    ),
    "a time or a term": (
        "tree.chain.MAX_DURATION_MS",
        "raft.plausibility.MAX_TERM_JUMP",
        "frontend.handlers.leases.MIN_TTL_MS",
        "readers.link.MAX_LAG_TICKS",
        "tree.commands.MAX_TTL_MS",
        "tree.leases.MAX_GRACE_MS",
        "tree.znode.MAX_TTL_MS",
    ),
    "the length of a valid text, which decides no more than whether one request is refused": (
        "frontend.handlers.authentication.MAX_TOKEN_BYTES",
        "storage.skipped.MAX_BYTES",
        "tree.acl.MAX_ID_LENGTH",
        "tree.acl._MAX_ADDRESS_LENGTH",
        "tree.commands.MAX_DESCRIBED_BYTES",
        "tree.commands.MAX_NAME_LENGTH",
        "tree.policies.MAX_TEXT_BYTES",
        "tree.quotas.MAX_TEXT_BYTES",
    ),
    "a limit of quotas and of the state, which no workload sets; `tests/tree/test_memory.py` compares members there": (
        "tree.quotas.BASE_OVERHEAD_BYTES",
        "tree.quotas.OVERHEAD_BYTES_PER_ZNODE",
        "tree.system.MAX_SYSTEM_ZNODES",
        "tree.tree.MAX_STATE_BYTES",
    ),
    "a number of events that the simulator's few clients cannot cause": (
        "frontend.connections.MAX_EVENTS",
        "frontend.connections.MAX_WITHHELD",
    ),
    "an upper bound for a share of a limit that is drawn": ("tree.watches.RESERVED_WATCH_BYTES",),
    "the default of a field of `Profile`": ("config.RETAINED_LOG_BYTES", "storage.wal.SEGMENT_BYTES"),
    "a guarantee: a server can start from the older of two snapshots": ("storage.snapshot_files.KEPT_SNAPSHOTS",),
    "a limit of the handshake between members, of which the simulator runs only the decisions": (
        "transport.authentication._TAG_BYTES",
        "transport.credentials._RECORD_HEAD_BYTES",
        "transport.handshake.MAX_HELLO_BYTES",
        "transport.handshake.MAX_TEXT_BYTES",
        "transport.links.MAX_PENDING",
        "transport.links.MAX_PROBLEM_LENGTH",
    ),
}
"""Constants that look like limits and that no seed changes, by reason."""


@pytest.fixture(scope="module")
def sources() -> dict[str, ast.Module]:
    """Syntax trees of the simulated modules, by their names."""
    paths = [
        path
        for path in sorted([*ROOT.glob("coord/**/*.py"), *ROOT.glob("tests/sim/**/*.py")])
        if ".".join(path.relative_to(ROOT).with_suffix("").parts).startswith(SIMULATED + HARNESS)
    ]
    names = [".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__") for path in paths]
    return {name: ast.parse(path.read_bytes()) for name, path in zip(names, paths, strict=True)}


def integers_of(module: str, tree: ast.Module) -> Iterator[str]:
    for node in tree.body:
        targets = node.targets if isinstance(node, ast.Assign) else [getattr(node, "target", None)]
        for target in targets:
            if isinstance(target, ast.Name) and type(getattr(import_module(module), target.id)) is int:
                yield target.id


def test_each_limit_of_the_server_is_drawn(sources: dict[str, ast.Module]) -> None:
    """If this fails, add the new limit to `tests.sim.generator.limits`, or to `NOT_DRAWN` if it is none."""
    constants = {
        f"{module.removeprefix('coord.')}.{name}"
        for module, tree in sources.items()
        for name in integers_of(module, tree)
        if not module.startswith(("coord.sim", "tests.")) and LIMIT_WORDS & set(name.split("_"))
    }

    assert constants - PRODUCTION.keys() == {name for names in NOT_DRAWN.values() for name in names}


def test_limit_is_replaced_exactly_in_the_modules_that_import_it(sources: dict[str, ast.Module]) -> None:
    """Two modules may have different constants with the same name and value, or import one under another name."""
    expected = {limit: {f"coord.{limit.rpartition('.')[0]}"} for limit in PRODUCTION}
    for module, tree in sources.items():
        package = import_module(module).__package__
        for node in tree.body:
            if isinstance(node, ast.ImportFrom):
                origin = f"{package}.{node.module}" if node.level else str(node.module)
                for alias in node.names:
                    expected.get(f"{origin.removeprefix('coord.')}.{alias.name}", set()).add(module)

    assert {limit: {module.__name__ for module in holders_of(limit)} for limit in PRODUCTION} == expected


def test_limits_apply_only_within_their_scope() -> None:
    before = vars(exchange)["MAX_PART_CHANGES"], vars(deltas)["MAX_ENTRIES"]

    with applied({"backends.crdt.exchange.MAX_PART_CHANGES": 2, "crdt.delta.MAX_ENTRIES": 3}):
        assert (vars(exchange)["MAX_PART_CHANGES"], vars(deltas)["MAX_ENTRIES"]) == (2, 3)
    run_seed(0, 0.1)

    assert (vars(exchange)["MAX_PART_CHANGES"], vars(deltas)["MAX_ENTRIES"]) == before


def test_seeds_draw_each_limit_at_its_smallest_and_as_in_production() -> None:
    drawn = [draw(seed, 1.0, Random(seed))[0].limits for seed in range(300)]

    assert {} in drawn
    assert [limit for limit, value in SMALLEST.items() if not any(one.get(limit) == value for one in drawn)] == []
    assert [limit for limit in SCALED if not any(limit in one for one in drawn)] == []
