"""Locks and elections: who holds them, and who waits. Begin with `lock_operations`.

lock_operations    the command that joins the queue of a lock
lease_operations   the commands that hold a lock for a fixed time
restored_leases    the leases that keep their locks after a restore
contenders         the queues of the locks, and the clients that wait for a grant
lock_overload      the locks whose waiters keep timing out, for the status; not replicated
lock_statistics    the holders, waiters and counters of the locks, for the metrics; not replicated
"""
