"""`coord dev` and `coord demo`: commands that start a cluster on this machine for trying coord out.

dev           `coord dev`
tour          `coord demo tour`
demo          `coord demo` and its scenes
lease_expiry  the scene in which a lease expires
worker_pool   runs the demo's workers, and parses their output
items         the items that the workers get, and their results
narrator      the scenes' steps, and the summary
panels        the live view of the servers, the workers and the items
display       shows the narration above the panels
directory     the temporary directory of the servers' data
watchdog      ends a command that makes no progress
"""
