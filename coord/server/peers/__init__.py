"""The links between members: dialling, the handshake, authentication, and the encoding of messages."""
