"""Connection options from environment variables and profiles, for `connect` and for the command line.

    settings   chooses between the caller's arguments, the variables and the profile
    servers    compares lists of servers and their roots
    file       reads `~/.config/coord.toml`
    values     parses the text of each option
    implicit   lists the clients whose servers the environment has chosen, for the pytest fixtures

For users, coord/docs/guides/command-line.md describes the variables and the file, and reference/tools.md the rules.
"""
