"""`coord dev` and `coord demo`: commands that start a cluster on this machine for trying coord out."""
