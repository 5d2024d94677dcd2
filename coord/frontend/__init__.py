"""The server side of the ZooKeeper protocol, without sockets and without Raft.

`frontend.Frontend` is the entry point. Each process that has clients creates one. Other packages extend it through the
interfaces in `request`, `reply`, `backend` and `gates`; `coord.assembly` connects them.

A request passes these modules:

    intake           splits the bytes of a client into frames, and serves them within the time budget of a turn
    dispatcher       looks up the opcode in `operations`, the table of all request types
    router           finds the backend that is mounted for the request's path, if there is one
    mounted          applies the rules for order and ACLs to the requests of backends
    reads, writes    the handlers for the plain tree; more are in `lease_requests`, `control` and `authentication`
    replies          keeps the replies of each connection in the order of its requests
    output           collects the bytes for each client until the end of the turn

These modules keep the state of connections:

    connection       the state of one connection
    connections      the table of all connections, and their watches
    handshakes       attaches a new connection to a session
    keep_alives      tells the log which clients are alive
    backlog          limits the requests that wait for a later turn
    read_only        serves clients while the server has no quorum
    proxies          connections whose sockets belong to another process

Two objects lead from the frontend to the log: `command_queue` for writes, and `read_index` for linearizable reads.
"""
