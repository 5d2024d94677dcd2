"""Reader processes, without I/O: a server's additional processes for clients. `coord.server.readers` runs them.

*Member* means the server's main process here, which runs Raft. A reader has a copy of its state, no vote and no disk.
It runs the same frontend. Its link to the member is an ordered stream that loses nothing. After any failure, and when
the member installs a snapshot, the reader is replaced by a new copy.

  log         The member sends each entry batch when it begins to apply it. The reader applies it too, fires the watches
              of its clients, and answers their reads.
  commands    Writes, sessions, leases and keep-alives become commands in the reader. The member adds them to its own
              command queue, and returns their numbers. The reader replies when it applies the commands with these
              numbers. So other members do not know that there are readers.
  sync        The member obtains the read index, and returns it after the entries up to there.
  delegation  The member serves requests that need more than tree and log, on a *proxy* of the client's connection.
              Their replies and watches, and the events of CRDT subtrees, are part of the stream. So they
              have the same order in the reader as in the member. All watches of a connection are in its reader.
              The member may answer in the middle of a batch. The reader must send that reply at the same index, or it
              would overtake watch events. So it buffers the stream from `Apply` to `Applied`, and then handles the
              batch and these replies in index order.
  barrier     Before the member sends batches or replies, it publishes the last index in shared memory. A reader that
              has received requests applies up to that index first. So a client sees all that another client of the same
              server has seen, as with one process.
  chain       The member sends its read lease and the stable index. The reader answers reads of chain subtrees itself:
              the barrier makes it as recent as the member.
  probes      The reader answers a probe when it has handled the stream up to there. A reader that hangs or lags gets
              no new clients, and is then replaced.
  flow        While a reader lags because of its work, each batch waits up to 0.5 s in the member. While it lags behind
              large answers, its proxies are not served. So clients slow down as they would with one process.

Modules: `messages`; `member` and `link` run in the member's process, `reader` and `requests` in the reader's. They
subclass the replica and the frontend, so that a server without readers makes no additional call in its hot path.
"""
