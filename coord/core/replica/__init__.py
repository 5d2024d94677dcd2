"""One member without I/O: Raft, the state machine, and the subsystems that take part in its turns.

    replica              the turn, which the driver runs
    context              the parts that every member has, whatever its features are
    environment          the functions through which a member reaches the program that runs it
    command_sender       passes the commands of this member's clients to the leader
    applier              applies committed entries within the time budget of a turn
    archive              keeps the history of changes on the disk
    subsystem            the interface for features that have timers, or messages of their own
    reporter             turns changes into events; `event_log` keeps the recent events for operators
    status               the document that `coord status` shows
    round_trips          measures the round trips to the other members
    restart              errors after which a server restarts itself
    stored_incarnations  the incarnations of the members, as the log on disk records them
    leadership/          tasks that only the leader has
    snapshots/           writing and installing snapshots
    integrity/           comparisons of the members' data, and the reaction to full disks
    handlers/            handlers of the requests that need Raft or the disk

`inputs`, `messages`, `events` and `disk_requests` define what a replica exchanges with its driver and with other
members.
"""
