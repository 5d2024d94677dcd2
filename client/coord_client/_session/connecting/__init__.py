"""The search for a server, and the steps until a new stream carries the session. Begin with `connector`.

connector      connection attempts, and the reasons why they have failed
host_provider  the order and pace of those attempts
handshake      the steps that turn a stream into a connection of the session
sasl           SASL logins
probes         status-only handshakes, which a server answers with or without a quorum
quorum_search  probes of all servers, before a client settles for a server without a quorum
"""
