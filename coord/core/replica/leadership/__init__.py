"""Tasks that only the leader has.

proposer             collects the commands of all members into entry batches, and advances the lease clock
tasks                the periodic tasks: expiry of znodes, the size limit of the state, and the feature level
membership_changes   the periodic task that executes the operators' changes of the members
successors           keeps the leadership away from the members that avoid it
"""
