"""`coord lock`, `elect` and `once`: commands that run another program only while they hold a lock."""
