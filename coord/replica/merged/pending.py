"""Contributions that the log does not contain yet, and the tree as clients see it with them."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from struct import Struct
from typing import Final

from msgspec.structs import replace

from coord.crdt.contribution import (
    MAX_BYTES,
    MAX_CLIENTS,
    MAX_ENTRIES,
    MAX_OPEN,
    Additions,
    Contribution,
    ContributionId,
    decode_stored_additions,
    decode_stored_entry,
    encode,
)
from coord.crdt.entries import ENTRY_OF, Entry, Texts, Unsupported, Write
from coord.raft.log import Log
from coord.raft.types import MemberId
from coord.tree import commands
from coord.tree.commands import CommandKind
from coord.tree.machine import Machine
from coord.tree.outcomes import MAX_TOLD
from coord.tree.watches import Watches
from coord.tree.znode import Znode, wrap32
from coord_protocol.paths import parent_of
from coord_protocol.policies import DataType

MAX_OPEN_CHARACTERS: Final = 256 * 1024
"""Length of their paths. Each addition stores all of them again."""

_KEY: Final = Struct(">cIQQ")
"""`_KIND` and the id of the contribution. On the disk, the path of an entry or the id of a client follows it."""

_KIND: Final = b"m"

_CLIENT: Final = b"\0"
"""Precedes the id of a client in a key; paths begin with a slash."""


@dataclass(slots=True)
class Held:
    """A contribution that this server knows."""

    contribution: Contribution
    version: int = 0
    """Increases with each change. Only the process that accepts the writes changes a contribution."""

    changed: dict[str | bytes, int] = field(default_factory=dict)
    """Version at the last change of each entry, and of each client's additions."""

    below: dict[str, int] = field(default_factory=dict)
    """Number of entries below each znode."""

    def add(self, entries: dict[str, Entry]) -> None:
        known = self.contribution.entries
        for path, entry in entries.items():
            if path not in known:
                parent_path = path
                while parent_path := parent_path[: parent_path.rfind("/")]:
                    self.below[parent_path] = self.below.get(parent_path, 0) + 1
            known[path] = entry


@dataclass(frozen=True, slots=True)
class Addition:
    """Identity of an addition, so that it counts once if the client sends it again."""

    client: bytes
    number: int
    first: int
    """The client has the replies to all of its earlier additions."""


class Pending:
    def __init__(self, machine: Machine, watches: Watches, log: Log, me: ContributionId) -> None:
        """`me`: id of the first contribution of this process."""
        self._machine = machine
        self._watches = watches
        self._log = log
        self.own = me
        """Id of the contribution to which writes are added."""
        self.held: dict[ContributionId, Held] = {}
        self._entries: dict[str, dict[ContributionId, Entry]] = {}
        """Entries by path."""
        self._born: dict[str, dict[str, None]] = {}
        """Paths of znodes that only contributions contain, by parent."""
        self._bases: dict[str, Znode] = {}
        """These znodes, as they were created."""
        self._shown: dict[str, tuple[Znode, Znode]] = {}
        """Cached results of `get`, with the znodes in the tree."""
        self._count = 0
        """Number of writes in the own contribution."""
        self._bytes = 0
        """Approximate length of the own contribution."""
        self.on_change: Callable[[], None] = lambda: None
        """Called when there may be something to merge or to exchange."""
        machine.merging.on_merge = self._on_merge

    def restore(self, values: dict[bytes, bytes]) -> None:
        """Take over what this member's disk contains."""
        for key, value in values.items():
            if not key.startswith(_KIND):
                continue
            id_, name = ContributionId(*_KEY.unpack_from(key)[1:]), key[_KEY.size :]
            if name.startswith(_CLIENT):
                version, additions = decode_stored_additions(value)
                self.take(id_, {}, {name[1:]: additions}, version)
            else:
                version, entry = decode_stored_entry(value)
                self.take(id_, {name.decode(): entry}, {}, version)
        self.trim()

    # Reading.

    def get(self, path: str) -> Znode | None:
        """Return a znode as clients see it, or None if it does not exist."""
        base = self._machine.znodes.get(path) or self._bases.get(path)
        if base is None:
            return None
        known = self._shown.get(path)
        if known is not None and known[0] is base:
            return known[1]
        znode = self._show(path, base)
        self._shown[path] = base, znode
        return znode

    def _show(self, path: str, base: Znode) -> Znode:
        policies = self._machine.tree.policies
        type_ = policies.type_of(path) if policies is not None else None
        data, writes = self._data(path, base, type_)
        if type_ is DataType.REGISTER:
            data = Texts.of(data).shown()
        elif type_ is DataType.COUNTER:
            data = data or b"0"
        born = {child: None for child in self._born.get(path, ()) if child not in self._machine.znodes}
        return replace(
            base,
            data=data,
            # Clients compare these numbers to find out whether something has changed.
            mzxid=base.mzxid + writes,
            pzxid=base.pzxid + len(born),
            version=wrap32(base.version + writes),
            creates=base.creates + len(born),
            children={**(base.children or {}), **born} or None,
            child_count=base.child_count + len(born),
            body=None,
        )

    def _data(self, path: str, base: Znode, type_: DataType | None) -> tuple[bytes | None, int]:
        """Return the merged data of a znode, and the number of writes that its contributions contain."""
        data, writes = base.data, 0
        for _, entry in sorted(self._entries.get(path, {}).items()):
            if type_ is None or ENTRY_OF[type_] is not type(entry):
                continue  # the policy has changed since: the log does not merge it either
            data = entry.merge(data, self._machine.merging.contains)
            writes += entry.writes
        return data, writes

    def seen(self, path: str) -> dict[str, int]:
        """Return which texts of a register a client sees now."""
        base = self._machine.znodes.get(path) or self._bases.get(path)
        return {} if base is None else Texts.of(self._data(path, base, DataType.REGISTER)[0]).seen()

    def count_entries(self, subtree: str = "") -> int:
        """Return how many entries of a subtree, or of all, the log does not contain yet."""
        if not subtree:
            return sum(len(held.contribution.entries) for held in self.held.values())
        return sum(held.below.get(subtree, 0) + (subtree in held.contribution.entries) for held in self.held.values())

    # Writing.

    def write(
        self,
        path: str,
        type_: DataType,
        data: bytes,
        seen: dict[str, int] | None = None,
        addition: Addition | None = None,
    ) -> Znode:
        """Add a client's write to the own contribution, and return the znode after it. Raises `Unsupported`.

        `seen`: the texts that the client has seen; None for those that it would read now.
        """
        id_ = self.own
        held = self.held.get(id_) or Held(Contribution(id_))
        before = held.contribution.entries.get(path)
        if before is None and len(held.contribution.entries) >= MAX_ENTRIES:
            raise Unsupported(f"the log has not merged the last {MAX_ENTRIES} znodes yet; existing ones can be written")
        if type_ is not DataType.REGISTER:
            seen = {}
        elif seen is None:
            seen = self.seen(path)
        write = Write(data, id_.writer, id_.serial(self._count + 1), seen)
        entry = ENTRY_OF[type_].after(before, write)
        additions: dict[bytes, Additions] = {}
        if addition is not None:
            if self._is_known(addition):
                znode = self.get(path)
                if znode is None:
                    raise Unsupported("an addition with this number was made to another znode")
                return znode
            additions[addition.client] = self._remember(held.contribution, addition, path, int(data))
        policies = self._machine.tree.policies
        if policies is not None and policies.is_closed(path):  # an addition that is only repeated was answered above
            raise Unsupported(
                "this subtree accepts no writes while its policy is cleared; if that was interrupted, run"
                " `coord policy clear` again"
            )
        growth = _growth(held.contribution, {path: entry}, additions)
        if self._bytes and self._bytes + growth > MAX_BYTES:
            raise Unsupported(f"the log has not merged the last {MAX_BYTES} bytes yet: try again later")
        self._bytes += growth
        self._count += 1
        is_new = self.get(path) is None
        self.take(id_, {path: entry}, additions, held.version + 1)
        self._store(id_, {path: entry}, additions, held.version + 1, is_urgent=True)
        znode = self.get(path)
        assert znode is not None, "it was just written"
        self._fire(path, znode, is_new=is_new)
        self.on_change()
        return znode

    @property
    def accepts_writes(self) -> bool:
        """Whether this server is a member and will remain one. Otherwise the others might not get its writes."""
        return self._machine.members.knows(MemberId(self.own.member)) and not self.leaves_at()

    def leaves_at(self) -> int:
        """Return the index of the change of members that will remove this member; 0 if there is none."""
        desired = self._machine.members.desired
        if desired is None or self.own.member in (*desired.voters, *desired.learners):
            return 0
        return desired.index

    def _is_known(self, addition: Addition) -> bool:
        client, number = addition.client, addition.number
        if number in self._machine.merging.known.table.get(client, ()):
            return True
        contributions = [held.contribution for held in self.held.values()]
        return any(client in one.additions and number in one.additions[client].open for one in contributions)

    def _remember(self, contribution: Contribution, addition: Addition, path: str, change: int) -> Additions:
        known = contribution.additions.get(addition.client) or Additions(0, {})
        first = max(known.first, addition.first)
        if addition.number - first >= MAX_OPEN:
            raise Unsupported(f"{MAX_OPEN} additions of this client are not answered yet")
        open_ = {number: one for number, one in known.open.items() if number >= first}
        open_[addition.number] = path, change
        if sum(len(name) for name, _ in open_.values()) > MAX_OPEN_CHARACTERS:
            raise Unsupported(f"additions of this client to {len(open_)} long paths are not answered yet")
        return Additions(first, open_)

    def _store(
        self,
        id_: ContributionId,
        entries: dict[str, Entry],
        additions: dict[bytes, Additions],
        version: int,
        *,
        is_urgent: bool,
    ) -> None:
        key = _KEY.pack(_KIND, *id_)
        values = {key + path.encode(): encode((version, entry)) for path, entry in entries.items()}
        values |= {key + _CLIENT + client: encode((version, one)) for client, one in additions.items()}
        self._log.keep(values, is_urgent=is_urgent)

    # Contributions of this and other members.

    def take(
        self, id_: ContributionId, entries: dict[str, Entry], additions: dict[bytes, Additions], version: int
    ) -> None:
        """Take over the newer parts of a contribution."""
        held = self.held.setdefault(id_, Held(Contribution(id_, {}, {})))
        held.version = max(version, held.version)
        held.add(entries)
        held.contribution.additions.update(additions)
        if len(held.contribution.additions) > MAX_CLIENTS:
            del held.contribution.additions[next(iter(held.contribution.additions))]
        held.changed.update(dict.fromkeys((*entries, *additions), version))
        for path, entry in entries.items():
            if path not in self._machine.znodes and path not in self._bases:
                self._bear(path)
            self._entries.setdefault(path, {})[id_] = entry
            self._shown.pop(path, None)

    def receive(
        self, id_: ContributionId, entries: dict[str, Entry], additions: dict[bytes, Additions], version: int
    ) -> None:
        """Take over what another member has sent, and notify clients that watch these znodes."""
        new = {path for path in entries if self.get(path) is None}
        self.take(id_, entries, additions, version)
        self._store(id_, entries, additions, version, is_urgent=False)
        for path in entries:
            znode = self.get(path)
            if znode is not None:
                self._fire(path, znode, is_new=path in new)

    def _bear(self, path: str) -> None:
        """Create a znode, and its missing parents, that the tree does not contain yet."""
        parent_path = parent_of(path)
        if parent_path not in self._machine.znodes and parent_path not in self._bases:
            self._bear(parent_path)
        parent = self._machine.znodes.get(parent_path) or self._bases[parent_path]
        zxid, wall_ms = self._machine.applied_index, self._machine.wall_ms
        self._bases[path] = Znode(b"", parent.acl, zxid, zxid, zxid, wall_ms, wall_ms, -1, 0, 0, 0, 0, None, 0, 0)
        self._born.setdefault(parent_path, {})[path] = None
        self._shown.pop(parent_path, None)

    def _fire(self, path: str, znode: Znode, *, is_new: bool) -> None:
        """Notify the clients that watch a znode."""
        watches, zxid = self._watches, self._machine.applied_index
        if not watches.connections:
            return
        if is_new:
            parent_path = parent_of(path)
            parent = self.get(parent_path)
            assert parent is not None, "it was created before its child"
            watches.fire_created(path, parent_path, zxid, znode.acl, parent.acl)
        else:
            watches.fire_data_changed(path, zxid, znode.acl)
        if watches.told > MAX_TOLD:
            for _ in watches.tell_rest():
                pass

    def _on_merge(self, id_: ContributionId) -> bool:
        is_own = id_ in self.held and id_.writer == self.own.writer
        self._forget([id_])
        self.on_change()
        return is_own

    def trim(self) -> None:
        """Drop the contributions that the machine's state contains."""
        self._forget([id_ for id_ in self.held if self._machine.merging.has(id_)])

    def _forget(self, ids: Iterable[ContributionId]) -> None:
        for id_ in ids:
            held = self.held.pop(id_, None)
            if held is None:
                continue
            self._log.keep({_KEY.pack(_KIND, *id_): b""}, is_urgent=False)
            for path in held.contribution.entries:
                entries = self._entries[path]
                del entries[id_]
                self._shown.pop(path, None)
                if not entries:
                    del self._entries[path]
                    self._unbear(path)

    def _unbear(self, path: str) -> None:
        """Forget a znode that the tree contains now, or that was refused."""
        while path in self._bases and path not in self._entries and path not in self._born:
            del self._bases[path]
            parent_path = parent_of(path)
            del self._born[parent_path][path]
            if not self._born[parent_path]:
                del self._born[parent_path]
            self._shown.pop(parent_path, None)
            path = parent_path

    # Merging.

    def take_command(self) -> bytes | None:
        """Return the command that merges the own contribution, and begin the next one. None if there is nothing to
        merge, or if the previous one is still on its way: the next one then contains more."""
        own = self.own
        if own not in self.held or any(id_.writer == own.writer and id_ != own for id_ in self.held):
            return None
        self.own = own._replace(number=own.number + 1)
        self._count = self._bytes = 0
        return commands.plain(CommandKind.MERGE, self.held[own].contribution.encode())


def unmerged_paths(values: dict[bytes, bytes], machine: Machine) -> set[str]:
    """Return the znodes with writes that a member's disk contains and the state does not."""
    keys = [key for key in values if key.startswith(_KIND) and not key.startswith(_CLIENT, _KEY.size)]
    unmerged = [key for key in keys if not machine.merging.has(ContributionId(*_KEY.unpack_from(key)[1:]))]
    return {key[_KEY.size :].decode() for key in unmerged}


def _growth(contribution: Contribution, entries: dict[str, Entry], additions: dict[bytes, Additions]) -> int:
    """Return by how many bytes these changes lengthen a contribution."""
    old_entries = {path: contribution.entries[path] for path in entries if path in contribution.entries}
    old_additions = {client: contribution.additions[client] for client in additions if client in contribution.additions}
    return len(encode((entries, additions))) - len(encode((old_entries, old_additions)))
