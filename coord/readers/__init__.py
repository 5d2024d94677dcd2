"""Reader processes, without I/O: a server's additional processes for clients. `coord.server.readers` runs them.

The server's *main process* runs Raft. A *reader* has a copy of the main process's state, but no vote and no disk. It
runs the same frontend. Its link to the main process is an ordered stream that loses nothing. After any failure, and
when the main process installs a snapshot, the reader is replaced by a new copy.

Log
    The main process sends each entry batch when it begins to apply the batch. The reader applies the batch too, fires
    the watches of its own clients, and answers their reads.
Commands
    Writes, sessions, leases and keep-alives become commands in the reader. The main process adds them to its own
    command queue, and returns their numbers. The reader replies when it applies the commands with these numbers. So
    other members do not know that there are readers.
Quorum rounds
    The main process obtains the read index, and returns it behind the entries up to that index.
Delegation
    The main process serves the requests that need more than the tree and the log, on a *proxy* of the client's
    connection (`coord.frontend.proxies`). Their replies and watches, and the changes that backends make to their own
    data, are part of the stream. So they have the same order in the reader as in the main process. All watches of a
    connection are kept by its reader.

    The main process may answer in the middle of a batch. The reader must send that reply at the same index, or the
    reply would overtake watch events. So the reader buffers the stream from `Apply` to `Applied`, and then handles the
    batch and these replies in the order of their indexes.
Barrier
    Before the main process sends batches or replies, it publishes their last index in shared memory. A reader that has
    received requests first applies the log up to that index. So a client sees everything that another client of the
    same server has seen, as it would with one process.
Shared state
    A backend that answers reads in the reader may need a small state that the log does not contain, such as a read
    lease. The main process sends each change of that state.
Probes
    The reader answers a probe when it has handled the stream up to the probe. A reader that hangs or lags gets no new
    clients, and is then replaced.
Flow control
    While a reader lags because of its work, each batch waits in the main process for up to 0.5 s. While a reader lags
    behind large replies, its proxies are not served. So clients slow down as they would with one process.

`feed` and `link` run in the main process, `reader` and `remote` in the reader. `messages` defines the stream.
"""
