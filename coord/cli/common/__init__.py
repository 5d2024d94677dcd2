"""Code that several commands share: the connection to a cluster, parameter types, output and exit codes."""
