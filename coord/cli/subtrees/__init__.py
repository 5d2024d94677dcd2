"""`coord export` and `coord load`: a subtree as a JSON file."""
