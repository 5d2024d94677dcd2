"""Django under gunicorn with threads: exactly one worker runs a background task, and all workers start without coord.

    export COORD_SERVERS=127.0.0.1:2181
    gunicorn --workers 2 --threads 4 --config python:django_leader django_leader:application

In a real project, the two hooks belong into `gunicorn.conf.py`, and the part for Django is your own application.
"""

import os
from contextlib import ExitStack

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import path

from coord_client.sync import connect
from coord_client.sync.recipes import Leadership


def send_reminders(leadership: Leadership) -> None:
    """Runs in its own thread, in one process at a time."""
    while True:
        print(f"process {os.getpid()} sends reminders, with token {leadership.token}", flush=True)
        leadership.sleep(60)  # unlike `time.sleep`, this call ends the function when the leadership ends


# gunicorn calls these hooks in each worker process, also with `--preload`.

background = ExitStack()


def post_worker_init(worker: object) -> None:
    client = background.enter_context(connect(wait=False))
    background.enter_context(client.election("/web/reminders").running(send_reminders))


def worker_exit(server: object, worker: object) -> None:
    background.close()  # stops the task, and then lets another worker lead


# The Django application.


def home(request: HttpRequest) -> HttpResponse:
    return HttpResponse("served, with or without coord")


urlpatterns = [path("", home)]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["127.0.0.1"])
application = get_wsgi_application()
