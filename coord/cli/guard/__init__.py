"""Run another program only while a lock is held. A guard process stops it even if coord itself hangs or dies.

    coord lock ──socket── guard ──parent of── command

In the order of reading:

    guarded_command    coord's side of the socket
    command_guard      the guard process
    processes          the command's descendants, which must end before the lock is released
    terminal           the shell's job control, which the guard takes over
    guard_source       the process that forks a guard for each run of `coord cron`
    background_guards  coord's side of that process
    run_output         the pipes of such a run, and the label of its lines
    runnable           whether this machine can start a program
"""
