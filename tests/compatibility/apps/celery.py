"""Celery beat under `coord elect` on two hosts. A beat sends nothing after its successor has started to send."""

import json
import shlex
from itertools import groupby
from typing import Final

from tests.compatibility.apps.application import Application, Site, State
from tests.compatibility.apps.hosts import expect
from tests.docs.reader import ROOT

TASKS: Final = """
from celery import Celery

app = Celery("tasks", broker="filesystem://")
app.conf.broker_transport_options = {"data_folder_in": "../queue", "data_folder_out": "../queue"}
app.conf.beat_schedule = {"tick": {"task": "tick", "schedule": 0.5}}
"""


class Beats:
    """Two candidates. Their broker is a directory with a file for each message."""

    def __init__(self, site: Site) -> None:
        self._queue = site.directory / "queue"
        self._queue.mkdir()
        self._hosts = [site.host("beat1"), site.host("beat2")]
        for host in self._hosts:
            host.write("tasks.py", TASKS)
            host.start(shlex.split(site.documented("sh")), PATH=str(site.python.parent))
        expect("both candidates are connected", lambda: all(host.connections() for host in self._hosts))

    def state(self) -> State | None:
        latest = self._senders()[-1:]
        states = (State(host, each.pid) for host in self._hosts for each in host.processes() if each.pid in latest)
        return next(states, None)

    def verify(self) -> None:
        count = len(self._senders())
        expect("a task is sent", lambda: len(self._senders()) > count)
        tenures = [sender for sender, _ in groupby(self._senders())]
        assert len(tenures) == len(set(tenures)), f"two beats sent tasks at the same time: processes {tenures}"

    def _senders(self) -> list[int]:
        """Return the process id of each message's sender, the oldest message first."""
        senders = []
        for file in sorted(self._queue.glob("*.msg"), key=lambda file: int(file.name.partition("_")[0])):
            try:
                origin = json.loads(file.read_text())["headers"]["origin"]  # genPID@HOST
            except ValueError:
                continue  # the file is being written
            senders.append(int(origin.removeprefix("gen").partition("@")[0]))
        return senders


APPLICATION: Final = Application(
    "celery",
    "Celery beat",
    Beats,
    outage="no tasks",
    session_timeout=6,
    packages=["celery==5.7.0", str(ROOT / "client"), str(ROOT)],
)
