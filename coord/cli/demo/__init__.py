"""`coord dev`, `demo` and `tour`: commands that start a cluster on this machine for trying coord out."""
