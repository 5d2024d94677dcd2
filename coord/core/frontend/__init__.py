"""The server side of the ZooKeeper protocol, without sockets and without Raft.

`frontend.Frontend` is the entry point. Other packages extend it through the
interfaces in `request`, `reply`, `backend` and `gates`; `coord.core.assembly` connects them.

These modules decide how a request is served:

    dispatcher    looks up the opcode in `operations`, the table of all request types
    router        finds the backend that is mounted for the request's path, if the path has a backend
    mounted       applies the rules for order and ACLs to the requests of backends
    handlers/     the handlers for the plain tree, and for the connection itself
    flow/         the order of requests and replies, and the limits for time and memory

These modules keep the state of connections:

    connection    the state of one connection
    connections   the table of all connections, and their watches
    consumers     wakes the consumers that wait for an item of a queue
    sessions/     handshakes, signs of life, and the read-only mode

These modules have shared types and helpers:

    inputs          the messages between the hub and the frontend
    events          events about clients, for the server's log and its metrics
    clock           the time of the current turn
    budget          the time budget of a turn
    view            the znodes from which reads are answered
    visibility      decides which paths and names a client may see
    pages           splits long lists into pages
    logins          the secrets against which logins are checked
    reply_encoding  encodes replies and notifications

Two objects lead from the frontend to the log: `command_queue` for writes, and `read_index` for linearizable reads.
"""
