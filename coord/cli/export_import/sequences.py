"""The sequence numbers that a copy must keep, so that queues continue in it.

A queue needs a next sequence number above the numbers of its items. The numbers of other znodes are not exported,
because they would make the files of equal configurations differ.

Each created child advances its parent's counter. So an import first raises that counter to the file's value minus the
number of missing children. An interrupted import then leaves a state from which the next import continues.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.export_import.document import Content
from coord.cli.export_import.reading import StoredZnode
from coord_client import OPEN_ACL_UNSAFE, Stat
from coord_protocol.paths import MAX_SEQUENCE, parent_of, sequence_of

STAT_RANGE: Final = 2**31
"""A `Stat` shows the number of created children modulo this value."""

MAX_LEAD: Final = 1_000_000
"""Limit for the distance between a counter above `STAT_RANGE` and the highest number in a child's name. At a greater
distance, the name is taken to end with another kind of number, such as a time."""


def exported_contents(stored: Mapping[str, StoredZnode]) -> dict[str, Content]:
    """Return the persistent znodes as a file describes them."""
    children = _by_parent(persistent := _persistent(stored))
    contents = {}
    for path in persistent:
        data, stat, acl = stored[path]
        creates = _creates(stat, children[path])
        is_emptied = not children[path] and stat.pzxid != stat.czxid and path != "/"
        is_numbered = is_emptied or _numbered(children[path], creates)
        contents[path] = Content(
            data, acl=None if acl == OPEN_ACL_UNSAFE else acl, next_sequence=creates if is_numbered else None
        )
    return contents


def find_sequences(
    stored: Mapping[str, StoredZnode], wanted: Mapping[str, Content], *, prunes: bool, can_raise: bool
) -> dict[str, int]:
    """Return the counts of created children that an import must raise. Raises `Failure` if a queue would be wrong."""
    old_children, new_children = _by_parent(_persistent(stored)), _by_parent(wanted)
    raised = {}
    for path, new in wanted.items():
        if new.next_sequence is None:
            continue
        others = [each for each in old_children[path] if each not in wanted or wanted[each].data != stored[each].data]
        if not prunes and new_children[path] and (rivals := _numbered(others, new.next_sequence)):
            problem = "is not the file's sequential znode with this number, so items would be lost or out of order"
            raise Failure(f"{min(rivals)}: {problem}; import into another path, or add --prune or --live", ExitCode.NO)
        missing = sum(child not in stored for child in new_children[path])
        reached = missing + (_creates(stored[path].stat, old_children[path]) if path in stored else 0)
        if reached >= new.next_sequence:
            continue
        if can_raise:
            raised[path] = new.next_sequence - missing
        elif reached <= max(_numbered(new_children[path], new.next_sequence).values(), default=-1):
            problem = "needs its sequence numbers, which ZooKeeper cannot set"
            raise Failure(f"{path}: {problem}; import the file into a coord cluster", ExitCode.NO)
    return raised


def _creates(stat: Stat, children: Sequence[str]) -> int:
    """Return the number of children that were ever created below a znode."""
    creates = (stat.cversion + stat.num_children) // 2 % STAT_RANGE  # `cversion` counts creates and deletes
    highest = max((sequence_of(child) or 0 for child in children), default=0)
    lead = (creates - highest) % STAT_RANGE
    return max(min(highest + lead, MAX_SEQUENCE) if lead < MAX_LEAD else creates, len(children))


def _numbered(children: Iterable[str], creates: int) -> dict[str, int]:
    """Return the children whose names end with a sequence number that their parent has used, and those numbers."""
    end = creates + (creates >= STAT_RANGE)  # one number is skipped: see `with_sequence`
    return {child: number for child in children if (number := sequence_of(child)) is not None and number < end}


def _persistent(stored: Mapping[str, StoredZnode]) -> list[str]:
    return [path for path, znode in stored.items() if not znode.stat.ephemeral_owner]


def _by_parent(paths: Iterable[str]) -> defaultdict[str, list[str]]:
    children = defaultdict(list)
    for path in paths:
        if path != "/":
            children[parent_of(path)].append(path)
    return children
