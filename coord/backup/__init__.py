"""Backups of a cluster, made while it serves, and the creation of a new cluster from a backup.

    backup_file        a backup's file: written, read, checked
    download           reading a backup from a server
    survivors          reading the directories of the remaining members after the loss of a majority
    zookeeper_import/  reading ZooKeeper's data directories
    validation         removing from a saved state what a server would refuse
    bootstrap          creating the data directory of a member of a new cluster, from any of these sources
    verification       checking a backup, or all files of a stopped member
    errors             the errors of this package

`coord.core.state.restore` describes how the new cluster relates to the old cluster.
"""
