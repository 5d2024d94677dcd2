"""Flink with two job managers, a task manager and a job. An interrupted job resumes from a checkpoint."""

import shutil
from pathlib import Path
from typing import Any, Final

from coord.testing.local.ports import LOOPBACK, free_ports
from coord_client.sync import connect
from coord_protocol.errors import CoordError
from tests.compatibility.apps.application import Application, Site, State
from tests.compatibility.apps.hosts import Host, expect, get_json
from tests.java import SHORT_LIVED

EXAMPLE_STORAGE: Final = "/mnt/shared/flink"
LEADER_ZNODE: Final = "/flink/default/leader/rest_server/connection_info"
LOCAL_SETTINGS: Final = f"""
jobmanager.bind-host: {LOOPBACK}
jobmanager.rpc.address: {LOOPBACK}
jobmanager.memory.process.size: 1g
taskmanager.bind-host: {LOOPBACK}
taskmanager.host: {LOOPBACK}
taskmanager.memory.process.size: 1g
rest.address: {LOOPBACK}
rest.bind-address: {LOOPBACK}
parallelism.default: 1
web.refresh-interval: 250 ms
"""
SUBMIT: Final = """
from pyflink.java_gateway import get_gateway

flink = get_gateway().jvm.org.apache.flink
configuration = flink.configuration.GlobalConfiguration.loadConfiguration()
configuration.setString("execution.target", "remote")
tables = flink.table.api.TableEnvironment.create(configuration)
tables.executeSql("CREATE TABLE numbers (number INT) WITH ('connector' = 'datagen', 'rows-per-second' = '10')")
tables.executeSql("CREATE TABLE nowhere (number INT) WITH ('connector' = 'blackhole')")
tables.executeSql("INSERT INTO nowhere SELECT number FROM numbers")
"""
"""The program that submits the job. It calls Flink's Java classes, because the Python API needs Apache Beam."""


class Flink:
    """A session cluster. Each job manager forwards REST requests to the leader."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._rest: dict[Host, int] = {}
        self._leaders: dict[int, Host] = {}
        """The job manager of each execution of the job, by its start time."""

        scripts = site.package("pyflink") / "bin"
        for number, port in enumerate(free_ports(2), 1):
            options = ("start-foreground", "-D", f"rest.port={port}")
            self._rest[self._start(f"jobmanager{number}", "bash", scripts / "jobmanager.sh", *options)] = port
        self._start("taskmanager", "bash", scripts / "taskmanager.sh", "start-foreground")
        expect("both job managers answer", lambda: all(get_json(port, "/overview") for port in self._rest.values()))
        client = self._start("client", site.python, "-c", SUBMIT)
        expect("the client has exited", lambda: not client.is_running())
        assert self._get("/jobs").get("jobs"), f"the job was not submitted: see {client.output}"
        self._first = expect("the job runs", self._running_job)

    def state(self) -> State | None:
        if not (job := self._running_job()):
            return None
        leader = self._leaders.get(job["start-time"]) or self._read_leader()
        if leader:
            self._leaders[job["start-time"]] = leader
        return State(leader, job["last-modification"])

    def verify(self) -> None:
        job = expect("the job runs", self._running_job)
        previous = expect("the job has a checkpoint", lambda: self._checkpoint("completed"))
        expect("the job has a new checkpoint", lambda: self._checkpoint("completed") > previous)
        if job["start-time"] != self._first["start-time"]:
            expect("the job was restored from a checkpoint", lambda: self._checkpoint("restored"))

    def _start(self, name: str, *command: str | Path) -> Host:
        host, home = self._site.host(name), self._site.package("pyflink")
        shutil.copytree(home / "conf", host.directory, dirs_exist_ok=True)
        documented = self._site.documented("yaml").replace(EXAMPLE_STORAGE, str(self._site.directory))
        host.write("config.yaml", documented + LOCAL_SETTINGS)
        variables = dict.fromkeys(("FLINK_CONF_DIR", "FLINK_LOG_DIR", "FLINK_PID_DIR"), str(host.directory))
        java = " ".join([*SHORT_LIVED, f"-Djava.io.tmpdir={host.directory}"])
        host.start(command, JAVA_TOOL_OPTIONS=java, **variables)
        return host

    def _get(self, path: str) -> Any:
        return next((get_json(port, path) for host, port in self._rest.items() if host.is_running()), {})

    def _running_job(self) -> Any:
        """Return the job's description if all its tasks run, otherwise None."""
        match self._get("/jobs/overview"):
            case {"jobs": [{"state": "RUNNING", "tasks": tasks} as job]} if tasks["running"] == tasks["total"]:
                return job
        return None

    def _checkpoint(self, kind: str) -> int:
        """Return the number of the latest checkpoint that was "completed" or "restored"; 0 without one."""
        latest = self._get(f"/jobs/{self._first['jid']}/checkpoints").get("latest", {}).get(kind)
        return int(latest["id"]) if latest else 0

    def _read_leader(self) -> Host | None:
        try:
            with connect(self._site.servers) as client:
                data, _ = client.get(LEADER_ZNODE)
        except CoordError:
            return None  # the servers or the job managers elect a leader
        return next((host for host, port in self._rest.items() if f":{port}".encode() in data), None)


APPLICATION: Final = Application(
    "flink",
    "Flink",
    Flink,
    outage="job stopped",
    survives_reconnect=False,
    programs={"java": "default-jre-headless"},
    packages=["--no-deps", "apache-flink==2.3.0", "apache-flink-libraries==2.3.0", "py4j==0.10.9.7", "ruamel.yaml"],
)
