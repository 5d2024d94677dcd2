"""The cost of a command does not depend on what other clients have stored.

    probed_server  a server, and the znodes and sessions of the client whose costs are measured
    states         what other clients store, of each kind and in any size
    probes         the work that is measured: each request, each command, long multis, the leader's periodic tasks
    growth         runs each probe beside a small and a large state, and reports the probes that take longer

`python -m tests.fuzz --costs` combines random states with random multis.
"""
