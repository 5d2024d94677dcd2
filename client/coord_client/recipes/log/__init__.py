"""A replicated log: a sequence of entries that all clients see in the same order.

    log = Log(client, "/orders")
    position = await log.append(b"2 apples")

    async for entry in log.follow(1):          # the existing entries, and then each new entry
        print(entry.position, entry.data)
        if entry.position == position:
            break

Positions begin at 1 and have no gaps and no upper limit. Entries stay until a client calls `truncate`. The servers keep
them in memory, so a log that grows must be truncated. `coord_client.recipes.replicated` does that by itself.

Lost replies and expired sessions: an append takes effect exactly once and returns its position, even if the log was
truncated beyond that position meanwhile. There is one exception. If a reply is lost, and more than 1,000 other `Log`
objects append before the writer can ask for the outcome, `append` raises `ConnectionLost` with `definite` False. The
log then has the entry once or not at all. Readers continue by themselves.

Fairness: the servers put the appends in the order of their arrival. Writers without a condition do not have to try
again because of other writers.

The log needs no extension, so it also works on Apache ZooKeeper.

    _log        the class `Log`
    _layout     the znodes of a log
    _appender   appends an entry exactly once
    _reader     reads entries in order
"""
