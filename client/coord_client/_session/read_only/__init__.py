"""The background work of a client with `read_only=True`, which also uses servers without a quorum.

availability  moves the client between the servers with a quorum and the servers without one
abandoned     closes the sessions that the client has given up
"""
