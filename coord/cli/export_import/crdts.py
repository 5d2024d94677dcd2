"""Import znodes into CRDT subtrees. These have no transactions, and a write may be a delta instead of the value."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress

from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.export_import.changes import Difference
from coord.cli.export_import.document import Content
from coord.core.state.subtrees.crdt.entries import ENTRY_OF, Unsupported, Value, Write, is_value_of
from coord_client import INHERITED_ACL, OPEN_ACL_UNSAFE, Client
from coord_client.crdt import send
from coord_protocol.errors import ExtensionError, NoNode
from coord_protocol.extensions.consistency import CrdtRequest
from coord_protocol.paths import parent_of
from coord_protocol.policies import DataType, subtrees_containing


def add_crdt_writes(
    changes: Iterable[Difference],
    desired: Mapping[str, Content],
    types: Mapping[str, DataType],
    new_roots: Collection[str],
) -> Iterator[Difference]:
    """Yield the changes, and set `crdt_write` in those of CRDT znodes. `types` has the roots of the CRDT subtrees.

    `new_roots` are the roots whose policies the import sets. Raises `Failure` if no write gives a CRDT znode the
    file's value.
    """
    for change in changes:
        type_ = find_type(change.path, types)
        if type_ is None:
            yield change
            continue
        try:
            write = _build_write(change, type_)
        except Unsupported as error:
            remedy = "correct the file, or run `coord policy clear` for the subtree"
            raise Failure(f"{change.path}: {error}; {remedy}", ExitCode.NO) from None

        if change.path in new_roots and change.old is None and change.new is not None:
            # The transaction creates the root without data, as the policy requires.
            empty = Content(b"", change.new.acl)
            yield Difference(change.path, None, empty, crdt_write=write if change.new_data else None)
        elif write is not None or change.new_acl:
            _check_acl(change, desired)
            yield change._replace(new_create_count=None, is_crdt=True, crdt_write=write)


def find_type(path: str, types: Mapping[str, DataType]) -> DataType | None:
    """Return the type of the CRDT subtree that contains `path`, or None if it is not in a CRDT subtree."""
    for root in subtrees_containing(path) if types else ():
        if root in types:
            return types[root]
    return None


def _build_write(change: Difference, type_: DataType) -> bytes | None:
    """Return the data of the create or setData that gives a znode its new value; None if it has that value."""
    if change.new is None:
        raise Unsupported("a CRDT znode cannot be deleted")
    if change.new.ttl_ms or change.new.due_ms:
        raise Unsupported("a CRDT znode has no TTL and no delay")
    old = change.old_data
    new = change.new_data

    if type_ is DataType.COUNTER:
        growth = _compute_growth(old, new, type_)
        write = b"%+d" % growth
        is_equal = growth == 0
    elif type_ is DataType.MAXIMUM:
        growth = _compute_growth(old, new, type_)
        if old and growth < 0:
            raise Unsupported(f"its value {old.decode()} is higher than the file's value, and a maximum never falls")
        write = new or b"0"
        is_equal = old == new or not new
    else:
        write = new
        is_equal = old == new

    if is_equal and change.old is not None:
        return None

    # Apply the write to an empty entry, which raises `Unsupported` if a server would refuse the data.
    ENTRY_OF[type_].after(None, Write(write, writer="", serial=0, seen={}))
    return write


def _compute_growth(old: bytes, new: bytes, type_: DataType) -> int:
    """Return by how much the file's number exceeds the stored number. Empty data counts as 0."""
    if not is_value_of(type_, Value(new)):
        raise Unsupported(f"the file's data is not a whole number, and the subtree has type={type_}")
    return int(new or 0) - int(old or 0)


def _check_acl(change: Difference, desired: Mapping[str, Content]) -> None:
    """Raise `Failure` if the file gives a new CRDT znode an ACL that differs from its parent's ACL."""
    parent = desired.get(parent_of(change.path))
    is_inherited = parent is not None and parent.acl == change.new_acl
    if change.old is None and change.new_acl and not is_inherited:
        problem = "a new CRDT znode gets the ACL of its parent, and not the file's ACL"
        raise Failure(
            f"{change.path}: {problem}; run `coord put --if-absent` for it first, or add --no-acls", ExitCode.NO
        )


async def check_default_acl(client: Client, changes: Sequence[Difference]) -> None:
    """Raise `Failure` if a new CRDT znode should get the client's default ACL, and would inherit another ACL."""
    if client.default_acl in (OPEN_ACL_UNSAFE, INHERITED_ACL):
        return

    new_acls = {change.path: change.new_acl for change in changes if change.new_acl}
    # All new children of a znode inherit the same ACL, so one child stands for all.
    children = {
        parent_of(change.path): change.path
        for change in changes
        if change.is_crdt and change.old is None and not change.new_acl
    }
    created = {change.path for change in changes if change.old is None}

    for parent, path in children.items():
        if parent in new_acls:
            is_inherited = set(new_acls[parent]) == set(client.default_acl)
        else:  # a new parent without an ACL of its own is checked as a child
            is_inherited = parent in created or await _inherits_default_acl(client, path)
        if not is_inherited:
            problem = "a new CRDT znode gets the ACL of its parent, and not the default ACL"
            remedy = "give the parent the default ACL, or accept its ACL with --default-acl world:anyone:cdrwa"
            raise Failure(f"{path}: {problem}; {remedy}", ExitCode.NO)


async def _inherits_default_acl(client: Client, path: str) -> bool:
    """Return whether a new CRDT znode at `path` would inherit the client's default ACL.

    Only the server knows which identities the scheme `auth` stands for, so this sends a read that the server refuses if
    the ACLs differ.
    """
    server_path = client.session.chroot.to_server(path)
    read = CrdtRequest(
        server_path, data=None, client=None, number=0, first=0, seen=None, type=None, default_acl=client.default_acl
    )
    try:
        with suppress(NoNode):
            await send(client.session, read)
    except ExtensionError:
        return False
    return True
