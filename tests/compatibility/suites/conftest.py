"""Files that pytest must not search for doctests."""

collect_ignore = ["kazoo_cluster.py"]  # its imports exist only in the environment of the suites
