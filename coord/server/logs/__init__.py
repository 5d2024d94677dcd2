"""The two logs that a server writes for people: the process log on stderr, and the audit log."""
