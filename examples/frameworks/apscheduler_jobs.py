"""APScheduler: each machine has a scheduler, and one of them runs the job at each tick.

    COORD_SERVERS=127.0.0.1:2181 python apscheduler_jobs.py

A fixed schedule needs no APScheduler: call `once_per` with `wait=True` in a loop. Keep APScheduler if the application
adds jobs at run time, or uses its executors and listeners. The schedulers need no shared job store.
"""

import os

from apscheduler.schedulers.blocking import BlockingScheduler

from coord_client.sync import Client, connect

SECOND = os.environ.get("SECOND", "0")  # of each minute


def send_digest(client: Client) -> None:
    with client.once_per("/jobs/digest", f"{SECOND} * * * * *") as run:  # the scheduler's ticks, in the same zone
        if run:
            client.create("/digests/digest-", run.scheduled_at.isoformat().encode(), sequence=True, make_parents=True)


if __name__ == "__main__":
    with connect(name=f"scheduler {os.getpid()}") as client:
        scheduler = BlockingScheduler(timezone="UTC")
        scheduler.add_job(send_digest, "cron", [client], second=SECOND)
        scheduler.start()
