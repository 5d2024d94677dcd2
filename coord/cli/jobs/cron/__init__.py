"""`coord cron`: run a crontab on several machines.

In the order of reading:

    command           the options, the session and the signals
    crontab           parses the file
    crontab_commands  parses the command of a line
    crontab_traps     warns of commands that do not do what they seem to do
    crontab_file      notices that the file has changed
    scheduler         keeps a waiting worker for each job
    runs              runs a job's command under a guard
    queued_stderr     a log that never blocks the event loop
"""
