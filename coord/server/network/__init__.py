"""The server's sockets for clients and other members, and the hub that serves all of them in one task."""
