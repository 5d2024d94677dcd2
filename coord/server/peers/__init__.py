"""The links between members: dialling, TLS, the handshake, and the encoding of messages."""
