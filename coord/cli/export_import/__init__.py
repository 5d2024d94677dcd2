"""`coord export` and `coord import`: a subtree as a JSON file."""
