"""Virtual time: the timeline of the servers and the network, and the scheduler of trio's tasks."""
