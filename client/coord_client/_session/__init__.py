"""A session and its connections. Begin with `session`; `connection` has the protocol, without I/O."""
