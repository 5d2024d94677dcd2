"""The sessions of this server's connections.

handshakes    attaches a new connection to a session
keep_alives   tells the log which clients are alive
deadlines     disconnects the clients that this server cannot serve
read_only     accepts clients without a session while the server has no quorum
logins        the secrets against which logins are checked
passwords     derives the passwords of sessions
"""
