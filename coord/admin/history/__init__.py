"""Queries of the servers' history of changes: past changes, past holders, and the znodes at a past moment.

queries        the operations of `Admin.history`; begin here
results        their arguments and results
pages          reads past changes, from the newest to the oldest
scanning       reads the current znodes of a subtree
point_in_time  the znodes at one moment: the present, with all later changes undone
past_policies  the policies of a subtree at one moment
tenures        the past holders of locks
holders        decides which past ephemeral znodes belonged to holders
job_runs       the past runs of periodic jobs
items          what has happened to the items of a queue
"""
