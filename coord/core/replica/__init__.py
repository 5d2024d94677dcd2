"""One member without I/O: Raft, the state machine, and the subsystems that take part in its turns.

    replica              the turn, which the driver runs
    context              the parts that every member has, whatever its features are
    environment          the functions through which a member reaches the program that runs it
    command_sender       passes the commands of this member's clients to the leader
    applier              applies committed entries within the time budget of a turn
    cluster_time         the time that entry batches carry
    subsystem            the interface for features that have timers, or messages of their own
    leadership/          tasks that only the leader has
    snapshots/           writing and installing snapshots
    integrity/           the comparison of the members' states, and the reaction to full disks
    reporting/           events and the status, for operators
    handlers/            handlers of the requests that need Raft or the disk

These modules define what a replica exchanges with its driver and with other members:

    inputs               the inputs and outputs of a turn, except those for clients
    messages             the messages between members that are not for Raft
    disk_requests        the requests to the disk, and their answers
"""
