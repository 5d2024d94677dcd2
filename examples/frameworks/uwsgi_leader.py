r"""uWSGI: one worker runs a background task, and all workers send mails.

    export COORD_SERVERS=127.0.0.1:2181
    uwsgi --http-socket :8000 --master --processes 2 --enable-threads --module uwsgi_leader \
        --hook-master-start 'unix_signal:15 gracefully_kill_them_all'

The last option makes SIGTERM a graceful shutdown: a worker hands over its leadership and finishes its current item.
"""

import os
import time
from contextlib import ExitStack
from wsgiref.types import StartResponse, WSGIEnvironment

from uwsgidecorators import postfork

from coord_client.sync import Item, Leadership, connect


def send_reminders(leadership: Leadership) -> None:
    """Runs in its own thread, in one process at a time."""
    while not leadership.should_stop():
        print(f"process {os.getpid()} sends reminders, with token {leadership.token}", flush=True)
        leadership.sleep(60)


def send_mail(item: Item[bytes]) -> None:
    """Runs in its own thread, in each process. A graceful shutdown gives it 20 s to finish."""
    print(f"process {os.getpid()} begins {item.name}", flush=True)
    time.sleep(float(item.value))  # stands for the work


background = ExitStack()  # never closed: when the worker exits, both functions get a graceful shutdown


def start_worker() -> None:
    client = connect(wait=False)
    background.enter_context(client.queue("/web/mails").running(send_mail))
    background.enter_context(client.election("/web/reminders").running(send_reminders))


postfork(start_worker)


def application(environment: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [b"served, with or without coord"]
