"""Differential tests: run the same steps on Debian's ZooKeeper and on coord, and compare all answers.

    uv run python -m tests.compatibility.differential --seeds 100 --steps 200

`draw` generates *steps* from a seed: plain data (`steps`) that can be printed and run again. `play` runs them on one
server over its own sockets (`wire`), so that malformed frames are possible. It records what each client receives, and
replaces values that always differ (`masks`). `compare` compares the two records; `known` lists the known differences
with reasons. `shrink` reduces a failing seed.

`test_connections` compares what happens around the requests: handshakes, and the ends of connections and sessions.
"""
