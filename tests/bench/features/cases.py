"""The rows of the table: each feature through each interface."""

from typing import Final, NamedTuple

from tests.bench.features.workloads import PATH, REPEATS, WAITERS

LIVE_TOP: Final = "coord top"
LIVE_SECONDS: Final = 5.0


class Case(NamedTuple):
    """One row. Each step is a function of `workloads`, or a command, and runs in a process of its own."""

    title: str
    """Description of the work; `{}` stands for the size."""
    size: int
    """The usual size."""
    step: str
    preparation: tuple[str, ...] = ()
    """Steps before the measured one."""


_RECORDS: Final = ("create_records",)
_ITEMS: Final = ("put_items",)
_LEASES: Final = ("acquire_leases",)
_EXPORT: Final = f"coord export {PATH}"
_UPDATES: Final = f"{REPEATS} updates of {{}} records, with {WAITERS} waiters"

CASES: Final = {
    "async/holders": Case("{} tasks hold a lock each", 300, "hold_locks"),
    "async/waiters": Case("{} tasks wait for one lock", 100, "wait_for_lock"),
    "async/semaphore": Case("{} tasks, with permits for half", 1000, "share_semaphore"),
    "async/lock-all": Case("`lock_all` of {} paths", 100, "lock_all"),
    "async/write": Case(f"{REPEATS} writes inside {{}} locks", 100, "write_inside_locks"),
    "async/nested": Case(f"{REPEATS} locks inside {{}} locks", 100, "lock_inside_locks"),
    "async/leases": Case("acquire {} leases", 1000, "acquire_leases"),
    "async/replica": Case("load and read {} records", 10_000, "read_replica", _RECORDS),
    "async/update": Case(_UPDATES, 10_000, "update_beside_waiters", _RECORDS),
    "async/group": Case("{} members join and leave", 100, "join_group"),
    "async/queue": Case("take {} items", 300, "take_items", _ITEMS),
    "async/backlog": Case(f"{REPEATS} jobs with a backlog of {{}}", 3000, "take_from_backlog", _ITEMS),
    "async/partitions": Case("start and stop {} partitions", 200, "own_partitions"),
    "async/watch": Case("follow {} changes", 3000, "watch_changes", _RECORDS),
    "async/watches": Case("watch {} znodes once", 1000, "watch_znodes", _RECORDS),
    "threads/holders": Case("{} threads hold a lock each", 100, "hold_locks_in_threads"),
    "threads/semaphore": Case("{} threads, with permits for half", 100, "share_semaphore_in_threads"),
    "threads/write": Case(f"{REPEATS} writes inside {{}} locks", 100, "write_inside_locks_in_thread"),
    "threads/nested": Case(f"{REPEATS} locks inside {{}} locks", 100, "lock_inside_locks_in_thread"),
    "threads/leases": Case("acquire {} leases", 100, "acquire_leases_in_thread"),
    "threads/replica": Case("load and read {} records", 10_000, "read_replica_in_thread", _RECORDS),
    "threads/group": Case("{} members join and leave", 100, "join_group_in_thread"),
    "threads/queue": Case("take {} items", 100, "take_items_in_thread", _ITEMS),
    "threads/partitions": Case("start and stop {} partitions", 200, "own_partitions_in_threads"),
    "threads/watch": Case("follow {} changes", 3000, "watch_changes_in_thread", _RECORDS),
    "commands/leases": Case("`lease list` of {} leases", 1000, "coord lease list", _LEASES),
    "commands/queue": Case("`queue list` of {} items", 3000, f"coord queue list {PATH}", _ITEMS),
    "commands/jobs": Case("`job list` of {} periodic jobs", 100, "coord job list", ("run_periodic_jobs",)),
    "commands/ls": Case("`ls --long` of {} znodes", 1000, f"coord ls --long {PATH}", _RECORDS),
    "commands/watch": Case("`watch` of {} changes", 1000, f"coord watch -r --after 0 -n {{}} {PATH}", _RECORDS),
    "commands/history": Case("`history -r` of {} locks", 300, f"coord history -r {PATH}", ("hold_locks",)),
    "commands/export": Case("`export` of {} znodes", 1000, _EXPORT, _RECORDS),
    "commands/import": Case("`import` of {} znodes", 1000, "coord import previous /copy", (*_RECORDS, _EXPORT)),
    "commands/backup": Case("`backup` of {} znodes", 10_000, "coord backup backup", _RECORDS),
    "commands/cron": Case("`cron` with one tick of {} lines", 100, "coord cron previous", ("write_crontab",)),
    "commands/output": Case("`cron` relays {} lines of a run", 100_000, "relay_output"),
    "top/once": Case("`top --once` with {} leases", 1000, "coord top --once", _LEASES),
    "top/json": Case("`top --json` with {} leases", 1000, "coord top --json", _LEASES),
    "top/live": Case(f"{LIVE_SECONDS:g} s of `top` with {{}} leases", 1000, LIVE_TOP, _LEASES),
}
