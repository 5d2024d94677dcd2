"""A directory for PYTHONPATH. Python imports its `sitecustomize` at the start of each process."""
