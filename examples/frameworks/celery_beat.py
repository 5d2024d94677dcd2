"""Celery beat: several machines are ready to run the scheduler, and only one of them does.

    export COORD_SERVERS=127.0.0.1:2181 CELERY_BROKER_URL=redis://127.0.0.1
    coord elect /services/beat -- celery -A celery_beat beat

A fixed schedule needs no beat: send the task from the block of `once_per`, with a cron expression and `wait=True`. Keep
beat for schedules that are edited at run time, as with django-celery-beat, and for solar schedules.

Beat stores the time of each task's last run in a local file, so after a failover the new beat may send a task that the
old one has already sent. If a task is not idempotent, guard it with `once_per` as well.
"""

import os

from celery import Celery

app = Celery("schedule")
app.conf.beat_schedule = {
    "report": {
        "task": "celery_tasks.write_report",
        "args": ["today"],
        "schedule": float(os.environ.get("INTERVAL", "60")),
    }
}
