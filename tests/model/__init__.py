"""A model of what coord adds to Raft, and its exhaustive check with Spin."""
