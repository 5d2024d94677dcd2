"""Celery beat: several machines are ready to run the scheduler, and only one of them does.

    export COORD_SERVERS=127.0.0.1:2181 CELERY_BROKER_URL=redis://127.0.0.1
    coord elect /services/beat -- celery -A celery_beat beat

Beat stores the time of each task's last run in a local file. So after a failover, the next beat may send a task that
the previous one has sent. A task that must not be repeated also uses `once_per`.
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
