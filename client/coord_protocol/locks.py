"""The contenders for a lock, and the rule by which a server decides which of them hold it.

A *contender* is a child of the lock's znode whose name ends with a marker and a sequence number. The numbers give the
order of the lock's *queue*. The marker gives the contender's number of *permits*:

    marker                   permits     used by
    __lock__                 1           kazoo's locks, writers and elections
    lock-                    1           Curator's mutex and `LeaderSelector`, and Go's `zk.Lock`
    __WRIT__                 1           Curator's writers
    __rlock__                unlimited   kazoo's readers
    __READ__                 unlimited   Curator's readers
    -permits=<n>__lock__     n           coord's semaphores. kazoo's locks wait for these contenders too

**A contender holds the lock if all contenders ahead of it have the same number of permits as it has, and there are
fewer of them than that number.**

New contenders join the end of the queue, so a holder stays a holder until its znode is deleted, and even a lagging
server cannot grant a lock too early. The data of the lock's own znode has no meaning.

This module is the only definition of who holds a lock. The server, the client library, `coord top` and `coord history`
all use `parse_contender` and `holds_lock`.

Elections, partitions and periodic jobs are built from locks. A `Mark` in the contender's name distinguishes them from
plain locks. The elections of kazoo and Curator have no mark, so they look like plain locks.
"""

import re
from collections.abc import Sequence
from enum import StrEnum
from typing import Final

from coord_protocol.jute import Record, boolean, buffer, int32, int64, pathname, ustring
from coord_protocol.records import RequestAclsField

MAX_PERMITS: Final = 999_999_999

UNLIMITED: Final = MAX_PERMITS + 1
"""Number of permits of a reader."""

MARKER_END: Final = slice(-11, -10)
"""Position of the marker's last character in a contender's path. A path without one of `MARKER_ENDS` at this
position is not a contender, so the caller need not parse it."""

MARKER_ENDS: Final = "_-"

_MAX_ENDING_LENGTH: Final = 37  # the longest marker, plus a sequence number with a sign

_find_ending = re.compile(
    r"(?:(__rlock__|__READ__)|-permits=([1-9][0-9]{0,8})__lock__|__lock__|__WRIT__|(?<![a-z])lock-)"
    r"([0-9]{10}|-[0-9]{9,10})\Z"
).search


def parse_contender(path: str) -> tuple[int, int] | None:
    """Return the sequence number and the permits in a contender's path or name; None for other znodes.

    A znode imported from ZooKeeper can have a negative number. It sorts first, because kazoo and Curator let it take
    the lock.

    >>> parse_contender("/a/x__lock__0000000007"), parse_contender("x-permits=3__lock__0000000008")
    ((7, 1), (8, 3))
    >>> parse_contender("x-lock--2147483648"), parse_contender("block-0000000007")
    ((-2147483648, 1), None)
    """
    found = _find_ending(path, len(path) - _MAX_ENDING_LENGTH)
    if found is None:
        return None

    reader_marker, semaphore_permits, number = found.groups()
    if reader_marker:
        return int(number), UNLIMITED
    if semaphore_permits:
        return int(number), int(semaphore_permits)
    return int(number), 1


def parse_permits(znode: str) -> int:
    """Return the number of permits in the name of a contender's znode."""
    parsed = parse_contender(znode)
    assert parsed is not None, "the znode is a contender"
    _, permits = parsed
    return permits


def holds_lock(permits: int, *, ahead: int, ahead_with_same_permits: int) -> bool:
    """Return whether a contender with this number of `permits` holds its lock.

    `ahead` is the number of contenders before it in the queue.
    """
    return ahead_with_same_permits == ahead and ahead < permits


def count_holders(queue: Sequence[int]) -> int:
    """Return how many contenders at the head of a queue hold the lock. `queue` has each contender's permits, in order.

    >>> count_holders([1, 1]), count_holders([UNLIMITED, UNLIMITED, 1, UNLIMITED]), count_holders([2, 2, 2])
    (1, 2, 2)
    """
    for ahead, permits in enumerate(queue):
        # The contenders ahead are all holders, so they all have the permits of the first contender.
        same_permits = ahead if permits == queue[0] else 0
        if not holds_lock(permits, ahead=ahead, ahead_with_same_permits=same_permits):
            return ahead
    return len(queue)


class Mark(StrEnum):
    """The first hex digits of a contender's unique name, which identify the recipe that uses the lock.

    A marked name is still valid for kazoo and Curator, and keeps 90 random bits.
    """

    ELECTION = "e1ec7104"
    PARTITION = "9a471710"
    JOB = "0ce9e410"


_match_mark = re.compile(f"(?:_c_)?({'|'.join(Mark)})").match  # Curator's names begin with _c_


def parse_mark(path: str) -> Mark | None:
    """Return the mark in a contender's path or name; None for the contender of a plain lock.

    >>> parse_mark("/leader/e1ec7104ab__lock__0000000007").name, parse_mark("/report/ab__lock__0000000007")
    ('ELECTION', None)
    """
    found = _match_mark(path, path.rfind("/") + 1)
    return None if found is None else Mark(found[1])


class ContendRequest(Record):
    """Join the queue of a lock. The reply is the same as for a `LockStatusRequest` with `watch`.

    The contender is an ephemeral znode with `data` and `acl`, and a sequence number is appended to its `path`. The
    request is idempotent: it creates nothing if the session already has such a contender.

    Missing ancestors are created too, with the same ACL. They are automatic parents, except that `root` and its
    ancestors are persistent. `root` is the client's chroot, or "".

    With `gives_up`, the request is a try-lock, or a waiter's last try at its timeout. If the contender does not hold
    the lock, the same command deletes it, or does not create it. If the deletion were a separate request, a contended
    lock would only ever be granted to callers that have already given up.

    After a refusal, the session may still have the contender, either from an earlier request or because the server had
    no capacity for the watch. A `LockStatusRequest` without `watch` finds that contender.
    """

    path: pathname
    data: buffer
    acl: RequestAclsField
    root: pathname
    gives_up: boolean


class LockStatusRequest(Record):
    """Find the session's contender whose path is `prefix` and a number, and ask whether it holds its lock.

    The request fails with NoNode if there is no such contender, and with NoAuth unless the client may read both the
    lock's znode and the contender.

    With `watch`, the request sets a data watch on the contender. If the contender waits, the request also sets a
    one-shot watch of the type `LOCK_GRANTED` on `prefix`. That watch fires when the contender becomes a holder, and
    ends with its connection.

    `lease_owner` is the owner for which the contender wants a lease, or "". As soon as that owner has a lease on the
    lock, the contender counts as a holder, for both the reply and the watch.
    """

    prefix: pathname
    watch: boolean
    lease_owner: ustring = ""


class LockStatusResponse(Record):
    """The contender's sequence `number`, its `czxid` and `version`, and whether it `is_holder`.

    `has_given_up` is true if a request with `gives_up` did not get the lock. No contender remains, and the first four
    fields are 0. `holder_name` is then the start of the oldest holder's data, or "" if the client may not read it.
    """

    number: int64
    czxid: int64
    version: int32
    is_holder: boolean
    has_given_up: boolean
    holder_name: ustring

    def path(self, prefix: str) -> str:
        """Return the contender's path."""
        return f"{prefix}{self.number:010}"


class FirstContenderRequest(Record):
    """Find the first contender of the lock at `path`. The cost does not depend on the length of the queue."""

    path: pathname


class FirstContenderResponse(Record):
    """The `name` of the first contender; "" if the lock has no contender."""

    name: ustring
