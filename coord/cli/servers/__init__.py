"""Commands that run a server, and commands that inspect or operate a running cluster."""
