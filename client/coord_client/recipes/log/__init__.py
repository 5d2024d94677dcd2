"""A replicated log: a sequence of entries that all clients see in the same order.

    log = Log(client, "/orders")
    position = await log.append(b"2 apples")

    async for entry in log.follow(1):          # the existing entries, and then each new entry
        print(entry.position, entry.data)
        if entry.position == position:
            break

Positions begin at 1 and have no gaps and no upper limit. Entries stay until a client calls `truncate`. The servers keep
them in memory, so a log that grows must be truncated.

An append takes effect once and returns its position, like any other write. If the session expires before the outcome is
known, `append` raises `SessionExpired` with `definite` False. Readers continue by themselves.

Fairness: the servers put the appends in the order of their arrival. Writers without a condition do not have to try
again because of other writers.

A log needs coord's servers.

    _log        the class `Log`
    _layout     the znodes of a log
    _appender   appends entries
    _reader     reads entries in order
"""
