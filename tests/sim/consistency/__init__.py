"""Checkers of the answers that clients have received: linearizability, session guarantees, exactly-once writes."""
