"""Leases that a restore keeps, because their owners need no connection and may still be working.

The old cluster may have released such a lease after its state was saved, and may have granted the lock with higher
tokens. A *restored* lease therefore only keeps other owners out. Its owner can release it or acquire it again, and all
other commands treat it as ended (`coord.core.state.locks.lease_operations`).

The restore deletes the old contender and the keys, so that the old fences fail. It creates the new contender at once:
a token that was only drawn when the owner returns would be higher than the tokens of the waiters behind it.
"""

from typing import Final, NamedTuple

from msgspec.structs import replace

from coord.core.state.locks.contenders import QueuedContender
from coord.core.state.machine import Machine
from coord.core.state.sessions.leases import Lease
from coord.core.state.znodes.znode import Znode
from coord_protocol.locks import parse_contender
from coord_protocol.paths import SEQUENCE_DIGITS, with_sequence

_VERSIONS: Final = 1 << 30  # leaves room in 32 bits for further writes


class RunningLease(NamedTuple):
    """A lease of the saved state that has not reached its end."""

    lease: Lease
    contender: Znode
    remaining_ms: int


def find_running_leases(machine: Machine, now_ms: int) -> list[RunningLease]:
    """Return the leases that last beyond the wall-clock time `now_ms`, in the order of their tokens."""
    elapsed_ms = max(now_ms - machine.time_ms, 0)
    running = []
    for lease in machine.leases.by_owner.values():
        remaining_ms = lease.deadline_ms - machine.clock_ms - elapsed_ms
        # The validation of a backup may have dropped the contender.
        holds_lock = lease.contender in lease.znodes and parse_contender(lease.contender) is not None
        if remaining_ms > 0 and holds_lock:
            running.append(RunningLease(lease, machine.znodes[lease.contender], remaining_ms))
    return sorted(running, key=lambda found: (found.contender.czxid, found.lease.id))


def find_waiters(machine: Machine, running: list[RunningLease]) -> list[str]:
    """Return the contenders that wait for the locks of these leases. They would get ahead of the new contenders."""
    waiters = []
    for lock in sorted({found.lease.lock for found in running}):
        for path in sorted(machine.znodes[lock].children or ()):
            parsed = parse_contender(path)
            if parsed is None or machine.znodes[path].child_count:
                continue
            number, permits = parsed
            if not machine.indexes.contenders.is_holder(QueuedContender(lock, number, path, permits)):
                waiters.append(path)
    return waiters


def add_restored_lease(machine: Machine, running: RunningLease) -> None:
    """Replace a lease that the restore has ended. The new lease takes the next zxid as its id and its token."""
    old = running.lease
    lock = machine.znodes[old.lock]
    path = with_sequence(old.contender[:-SEQUENCE_DIGITS], lock.creates)
    if path is None or path in machine.znodes:
        return  # the lock has no sequence number for a contender

    machine.applied_index += 1
    zxid = machine.applied_index
    lease = Lease(zxid, old.ttl_ms, name=old.name, contender=path, identities=old.identities)
    lease.former_token = old.former_token or running.contender.czxid
    machine.leases.restore(lease, machine.clock_ms + running.remaining_ms)
    machine.leases.add_znode(lease, path)

    contender = Znode.new(running.contender.data, running.contender.acl, zxid, machine.time_ms, lease.id)
    # A second use of the same saved state gives the contender the same path, so only its version stops an old fence.
    contender = replace(contender, version=1 + zxid % _VERSIONS)
    machine.tree.add(path, contender, old.lock, lock, zxid)
    machine.indexes.update_stats()
    machine.history.record(machine.recorder.written(path, zxid, contender, None, None))
