"""`coord top`: a terminal screen that shows the cluster, its locks and its tree, and their past.

    poll        queries all members once a second, each in its own long-lived session
    reading     reads the znodes that contain the names of holders
    history     follows the servers' history of changes, for the events about holders
    inspection  reads the timeline or the summary of a recipe, a directory, or the versions of a znode
    revocation  revokes a session or a lease
    holdings    turns the list of sessions and leases into locks, queues and other recipes
    events      merges the events that the members report, and turns past holders into events
    samples     turns consecutive samples into rates, and returns the model
    trouble     decides which holdings are in trouble
    model       the data to show, as plain dataclasses
    screen      the user's choices (page, sorting, filter, selection), and the effect of each key
    view        (model, screen, size) → frame. Its parts: members, subtrees, listing, details, timeline,
                event_list, tree, question; lower layers: frame, layout, styles
    keys        decodes the terminal's bytes into keys
    terminal    the real terminal: reads keys, writes frames, and restores the terminal at the end
    app         connects all parts

All modules except `poll`, `reading`, `history`, `inspection`, `revocation`, `terminal` and `app` are pure: they have
no I/O and no clock.
"""
