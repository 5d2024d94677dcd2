"""The log and state of a cluster without running servers, and backups of it."""

from collections.abc import Sequence
from hashlib import sha256
from pathlib import Path

from coord.backup.bootstrap import NewMember
from coord.core.raft.membership import Configuration, MemberInfo, encode_configuration
from coord.core.raft.ready import Persist
from coord.core.raft.types import BEGINNING, EntryBatch, HardState, Index, LogId, MemberId, Term
from coord.core.replica.disk_requests import BeginSnapshot, EndSnapshot, SnapshotSaved, WritePiece
from coord.core.state.log.origins import Origin
from coord.core.state.machine import Machine, OnOutcome
from coord.core.state.snapshots import freeze
from coord.server.storage.bootstrap import RESERVED_NAME
from coord.server.storage.files import LOCK_NAME, RealFiles
from coord.server.storage.hash_chain import LogSummary
from coord.server.storage.records import EMPTY_LOG_HASH, encode_batch
from coord.server.storage.snapshot_format import END, END_DATA, HEAD, STATE, Head, encode_head, encode_piece
from coord.server.storage.store import Store
from tests.core.state import make
from tests.core.state.world import SEQUENTIAL, MachineWorld

CLUSTER = 0xC0FFEE
SECRET = bytes(range(32))
BOOTSTRAP_MS = 1_800_000_000_000
MEMBERS = {MemberId(member): f"host{member}:2281" for member in (1, 2, 3)}
SEGMENT_BYTES = 4096  # room for a few entries
NO_ORIGIN = Origin(MemberId(0), 0)


class OldCluster:
    """The log of a cluster of members 1, 2 and 3. Each entry is an entry batch of its own."""

    def __init__(self) -> None:
        self.world = MachineWorld()
        self.batches: list[EntryBatch] = []
        apply = self.world.machine.apply

        def recorded(batch: EntryBatch, origin: Origin, on_outcome: OnOutcome) -> None:
            self.batches.append(batch)
            apply(batch, origin, on_outcome)

        self.world.machine.apply = recorded
        self.world.do(make.init_cluster(CLUSTER, SECRET))
        infos = tuple([MemberInfo(member, address) for member, address in MEMBERS.items()])
        self.append(encode_configuration(Configuration(tuple(MEMBERS), infos=infos)), is_configuration=True)
        self.client = self.world.session(name="client")

    @property
    def last(self) -> int:
        return self.world.zxid

    def append(self, data: bytes, *, is_configuration: bool = False, term: int = 1) -> None:
        run = EntryBatch(Index(self.last + 1), 1, Term(term), data, is_configuration)
        self.world.machine.apply(run, NO_ORIGIN, lambda zxid, outcome: None)

    def fill(self, count: int) -> None:
        """Create sequential znodes below one parent."""
        if not self.world.exists("/q"):
            self.client.create("/q")
        for number in range(count):
            self.client.create("/q/n-", b"%d" % number * 20, mode=SEQUENTIAL)

    def log_id(self, index: int) -> LogId:
        return LogId(Index(index), self.batches[index - 1].term) if index else BEGINNING

    def log_hash(self, index: int) -> bytes:
        log_hash = EMPTY_LOG_HASH
        for run in self.batches[:index]:
            log_hash = encode_batch(run, log_hash)[1]
        return log_hash

    def machine(self, index: int) -> Machine:
        """The state at this index."""
        world = MachineWorld()
        for run in self.batches[:index]:
            world.machine.apply(run, NO_ORIGIN, lambda zxid, outcome: None)
        return world.machine

    def pieces(self, index: int) -> list[bytes]:
        frozen = freeze(self.machine(index))
        return list(iter(lambda: frozen.next_piece(10, 1 << 20), None))

    # -- backups and data directories

    def save(self, path: Path, index: int) -> Path:
        """Write a backup of the state at this index."""
        path.write_bytes(self.snapshot_file(index))
        return path

    def snapshot_file(self, index: int) -> bytes:
        """A snapshot file, as a server writes it."""
        place, id_ = self.log_id(index), 4711
        data = encode_head(Head(place, CLUSTER, id_, LogSummary(self.log_hash(index))))
        content = encode_piece(id_, 0, HEAD, data)
        pieces = self.pieces(index)
        for number, piece in enumerate(pieces, 1):
            content += encode_piece(id_, number, STATE, piece)
        end = END_DATA.pack(len(pieces) + 1, sha256(content).digest())
        return content + encode_piece(id_, len(pieces) + 1, END, end)

    def member(self, directory: Path, member: int, until: int, snapshots: Sequence[int] = ()) -> Path:
        """Write the data directory of a member that has the log up to `until`, and snapshots at which its log was
        truncated."""
        store = Store.open(RealFiles(str(directory)), MemberId(member), SEGMENT_BYTES)
        store.adopt_cluster(CLUSTER)
        store.write([Persist(1, HardState(Term(1), None), None, [])])
        for run in self.batches[:until]:
            store.write([Persist(1, None, None, [run])])
            if run.first in snapshots:
                place = self.log_id(run.first)
                store.carry_out(BeginSnapshot(place, CLUSTER), store.summary_at(place))
                for piece in self.pieces(run.first):
                    store.carry_out(WritePiece(piece))
                saved = store.carry_out(EndSnapshot(place))
                assert isinstance(saved, SnapshotSaved)
                store.cut_log(saved.keeps_from.index)
        store.close()
        return directory


def is_reserved(directory: Path) -> bool:
    """Return whether a directory has the marker of an unfinished restore or migration, and no data."""
    return {path.name for path in directory.iterdir()} == {LOCK_NAME, RESERVED_NAME}


def new_member(member: int = 1, bootstrap_ms: int = BOOTSTRAP_MS, size: int = 3) -> NewMember:
    members = {one: MEMBERS[one] for one in list(MEMBERS)[:size]}
    return NewMember(MemberId(member), members, bootstrap_ms, directory=1000 + member)
