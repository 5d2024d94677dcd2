"""`coord top`: a terminal screen that shows locks, their holders and queues, and the state of the cluster.

    poll        queries all members once a second, each in its own long-lived session
    reading     reads the znodes that contain the names of holders
    revocation  closes a session or revokes a lease
    holdings    turns the list of sessions and leases into locks, elections, semaphores and groups
    events      merges the events that the members report
    history     turns consecutive samples into rates and lock hand-overs, and returns the model
    model       the data to show, as plain dataclasses
    screen      the user's choices (sorting, filter, selection), and the effect of each key
    view        (model, screen, size) → frame. Its parts: members, subtrees, listing, details, question;
                lower layers: frame, layout, styles
    keys        decodes the terminal's bytes into keys
    terminal    the real terminal: reads keys, writes frames, and restores the terminal at the end
    app         connects all parts

All modules except `poll`, `reading`, `revocation`, `terminal` and `app` are pure: they have no I/O and no clock.
"""
