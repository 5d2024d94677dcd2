"""Tasks that only the leader has.

proposer             collects the commands of all members into entry batches, and advances the lease clock
priorities           transfers the leadership to a member with a higher priority; the other members report to it

Periodic tasks, which the proposer owns, and which the subsystem in `tasks` runs:

membership_changes   changes of the cluster's members that operators requested
expiry               deletion of empty containers and of znodes whose TTL has passed
state_limit          making the leader's setting the size limit of the state
upgrades             raising the feature level when all members support it
"""
