"""APScheduler: each machine has a scheduler, and one of them runs the job at each tick.

    COORD_SERVERS=127.0.0.1:2181 python apscheduler_jobs.py

The schedulers need no shared job store. Their clocks must differ by less than half the interval.
"""

import os

from apscheduler.schedulers.blocking import BlockingScheduler

from coord_client.sync import Client, connect

INTERVAL = float(os.environ.get("INTERVAL", "60"))  # seconds


def send_digest(client: Client) -> None:
    with client.once_per("/jobs/digest", INTERVAL) as run:
        if run:
            client.create("/digests/digest-", sequence=True, make_parents=True)


if __name__ == "__main__":
    with connect(name=f"scheduler {os.getpid()}") as client:
        scheduler = BlockingScheduler(timezone="UTC")
        # With the same start date, all schedulers tick at the same time.
        scheduler.add_job(send_digest, "interval", [client], seconds=INTERVAL, start_date="2020-01-01")
        scheduler.start()
