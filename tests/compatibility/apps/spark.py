"""Spark with two standalone masters, a worker and a driver. The active master knows both, and the driver computes."""

from typing import Final

from coord.testing.local.ports import LOOPBACK, free_ports
from tests.compatibility.apps.application import Application, Site, State
from tests.compatibility.apps.hosts import Host, expect, get_json
from tests.java import SHORT_LIVED

DRIVER: Final = """
import sys, time, pyspark

settings = pyspark.SparkConf().set("spark.executor.memory", "512m").set("spark.ui.enabled", "false")
spark = pyspark.SparkContext(sys.argv[1], "sums", conf=settings)
while True:
    print("sum:", spark.parallelize(range(1000), 1).sum())
    time.sleep(1)
"""
RESULT: Final = f"sum: {sum(range(1000))}"


class Spark:
    """A standalone cluster. A master exits when it loses its leadership; `verify` starts it again."""

    def __init__(self, site: Site) -> None:
        home = site.package("pyspark")
        launcher = home / "bin" / "spark-class"
        variables = {
            "SPARK_HOME": str(home),
            "SPARK_LOCAL_IP": LOOPBACK,
            "SPARK_LOCAL_DIRS": str(site.directory),
            "PYSPARK_PYTHON": str(site.python),
            "JAVA_TOOL_OPTIONS": " ".join([*SHORT_LIVED, f"-Djava.io.tmpdir={site.directory}"]),
        }
        self._web: dict[Host, int] = {}
        ports = free_ports(2)
        for number, port in enumerate(ports, 1):
            master = site.host(f"master{number}")
            (self._web[master],) = free_ports(1)
            settings = master.write("spark-defaults.conf", site.documented("properties"))
            options = ["--host", LOOPBACK, "--port", str(port), "--webui-port", str(self._web[master])]
            options += ["--properties-file", str(settings)]
            master.start([launcher, "org.apache.spark.deploy.master.Master", *options], **variables)
        self._await_masters()
        url = "spark://" + ",".join(f"{LOOPBACK}:{port}" for port in ports)
        worker, self._driver = site.host("worker"), site.host("driver")
        options = ["--host", LOOPBACK, "--cores", "1", "--memory", "1g", "--work-dir", str(worker.directory)]
        worker.start([launcher, "org.apache.spark.deploy.worker.Worker", *options, url], **variables)
        self._driver.start([site.python, "-c", DRIVER, url], **variables)

    def state(self) -> State | None:
        for master, port in self._web.items():
            match get_json(port, "/json/"):
                case {"status": "ALIVE", "aliveworkers": 1, "activeapps": [_]}:
                    return State(master)
        return None

    def verify(self) -> None:
        count = self._driver.output.read_text().count(RESULT)
        expect("the driver computes", lambda: self._driver.output.read_text().count(RESULT) > count)
        self._await_masters()

    def _await_masters(self) -> None:
        def status(master: Host) -> object:
            master.ensure_running()
            return get_json(self._web[master], "/json/").get("status")

        expect("one master is active, one stands by", lambda: set(map(status, self._web)) == {"ALIVE", "STANDBY"})


APPLICATION: Final = Application(
    "spark",
    "Spark",
    Spark,
    outage="no master",
    survives_reconnect=False,
    programs={"java": "default-jre-headless"},
    packages=["pyspark==4.3.0"],
)
