"""Import znodes into CRDT subtrees, which have no transactions, and whose writes are not the new values."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress

from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.export_import.changes import Difference
from coord.cli.export_import.document import Content
from coord.core.state.subtrees.crdt.entries import ENTRY_OF, Unsupported, Value, Write, is_value_of
from coord_client import OPEN_ACL_UNSAFE, Client
from coord_client.crdt import send
from coord_protocol.errors import ExtensionError, NoNode
from coord_protocol.extensions import CrdtRequest
from coord_protocol.paths import parent_of
from coord_protocol.policies import DataType, subtrees_containing


def with_crdt_writes(
    changes: Iterable[Difference], wanted: Mapping[str, Content], types: Mapping[str, DataType]
) -> Iterator[Difference]:
    """Yield the changes, and set `crdt_write` in those of CRDT znodes. `types` has the roots of the CRDT subtrees.

    Raises `Failure` if no write gives a CRDT znode the file's value.
    """
    for change in changes:
        type_ = next((types[root] for root in subtrees_containing(change.path) if root in types), None)
        if type_ is None:
            yield change
            continue
        try:
            write = _write_for(change, type_)
            _check_acl(change, wanted)
        except Unsupported as error:
            remedy = "correct the file, or run `coord policy clear` for the subtree"
            raise Failure(f"{change.path}: {error}; {remedy}", ExitCode.NO) from None
        if write is not None or change.new_acl:
            yield change._replace(creates=None, is_crdt=True, crdt_write=write)


def _write_for(change: Difference, type_: DataType) -> bytes | None:
    """Return the data of the create or setData that gives a znode its new value; None if it has that value."""
    if change.new is None:
        raise Unsupported("a CRDT znode cannot be deleted")
    old, new = (each.data if each and each.data else b"" for each in (change.old, change.new))
    write, is_equal = new, old == new
    if type_ in (DataType.COUNTER, DataType.MAXIMUM):
        if not is_value_of(type_, Value(new)):
            raise Unsupported(f"the file's data is not a whole number, and the subtree has type={type_}")
        growth = int(new or 0) - int(old or 0)
        if type_ is DataType.COUNTER:
            write, is_equal = b"%+d" % growth, not growth
        elif old and growth < 0:
            raise Unsupported(f"its value {old.decode()} is higher than the file's value, and a maximum never falls")
        else:
            write, is_equal = new or b"0", is_equal or not new
    if is_equal and change.old is not None:
        return None
    ENTRY_OF[type_].after(None, Write(write, writer="", serial=0, seen={}))  # the server's own check
    return write


def _check_acl(change: Difference, wanted: Mapping[str, Content]) -> None:
    parent = wanted.get(parent_of(change.path))
    if change.old is None and change.new_acl and (parent is None or parent.acl != change.new_acl):
        problem = "a new CRDT znode gets the ACL of its parent, and not the file's ACL"
        raise Failure(
            f"{change.path}: {problem}; run `coord put --if-absent` for it first, or add --no-acls", ExitCode.NO
        )


async def check_default_acl(client: Client, changes: Sequence[Difference]) -> None:
    """Raise `Failure` if a new CRDT znode should get the client's default ACL, and would inherit another ACL."""
    if client.default_acl == OPEN_ACL_UNSAFE:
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
    """Ask the server with a read, because only the server knows which identities the scheme `auth` stands for."""
    full = client.session.chroot.to_server(path)
    try:
        with suppress(NoNode):
            await send(client.session, CrdtRequest(full, None, None, 0, 0, None, None, client.default_acl))
    except ExtensionError:
        return False
    return True
