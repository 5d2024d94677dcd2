"""Commands for periodic jobs. `coord_client.recipes.once` decides who runs a tick, and `coord.admin.jobs` reads them.

In the order of reading:

    once            `coord once`
    scheduled_call  its retries during an outage
    cron/           `coord cron`
    runs            one run of either command: its time limit and its outcome
    job             `coord job`
"""
