"""The server side of the ZooKeeper protocol, without sockets and without Raft.

Other packages extend the frontend through the interfaces in `request`, `reply` and `subtrees`; `coord.core.assembly`
connects them.

These modules decide how a request is served:

    frontend         the entry point, which builds and connects the other parts
    operations       the table of all request types
    dispatcher       gives each request to its handler
    handlers/        the handlers for the plain tree, and for the connection itself
    subtrees/        routes the requests for a subtree with a policy to its backend
    flow/            the order of requests and replies, and the limits for time and memory
    turn/            the clock, the time budget, and the queues that feed the log

These modules keep the state of connections:

    connection       the state of one connection
    connections      the table of all connections, and their watches
    sessions/        handshakes, heartbeats, and the read-only mode

These modules have shared types and helpers:

    inputs           the messages between the hub and the frontend
    events           events about clients, for the server's log and its metrics
    request          a request and its caller, as a handler sees them
    reply            the reply that a handler of another package gives
    reply_encoding   encodes replies and notifications
    visibility       decides which paths and names a client may see
    pages            splits long lists into pages
"""
