"""Commands for backups and data directories: save and check them, or create a new cluster from them.

backup         `coord backup`
verify         `coord verify`
skip           `coord admin skip`
migrate        `coord admin migrate`
restore        `coord restore`
bootstrap      creates a member of a new cluster, for the last two
losses         reports the writes that a restored cluster may lack
repeated_jobs  warns of the periodic jobs that it may run again
"""
