"""The server's settings: their types, and how they are read from a file, the environment and flags."""
