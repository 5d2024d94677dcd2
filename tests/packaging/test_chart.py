"""The Helm chart: rendered by helm, validated against the schemas of Kubernetes, and run as local processes."""

import re
import shutil
import subprocess
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

from coord.cli.client_tls import client_context
from coord.version import __version__
from coord_client.sync import connect
from tests.certificates import Authority
from tests.e2e.clusters import PATIENCE
from tests.packaging.processes import PACKAGING, Server, finished, new_network, started, without_init

pytestmark = pytest.mark.needs("helm", "ci group")

CHART = PACKAGING / "helm"
TLS = "peerSecret=,peerTlsSecret=members,tlsSecret=clients,tlsClientAuth=true"


def helm(values: str, *command: str) -> subprocess.CompletedProcess[str]:
    arguments = ["zk", str(CHART), "--namespace=prod", f"--set=image=example/coord:1,peerSecret=peers,{values}"]
    return subprocess.run(["helm", *command, *arguments], capture_output=True, text=True, check=False)


def render(values: str) -> list[Any]:
    """Return the disruption budget, the service for clients, the headless service, and the StatefulSet."""
    import yaml  # the default tier collects this module without the group `ci`

    done = helm(values, "template")
    assert done.returncode == 0, done.stderr
    return sorted(yaml.safe_load_all(done.stdout), key=lambda each: (each["kind"], each["metadata"]["name"]))


@pytest.mark.parametrize(
    ("values", "kubernetes"),
    [("", "1.27"), (f"{TLS},storage.className=ssd,listenAddress=[::],env[0].name=A,env[0].value=b", "1.32")],
)
def test_resources_are_valid_and_fit_together(values: str, kubernetes: str) -> None:
    from kubernetes_validate import validate

    budget, clients, headless, stateful = resources = render(values)

    for resource in resources:
        validate(resource, kubernetes, strict=True)
    spec = stateful["spec"]
    selectors = [each["spec"]["selector"] for each in resources]
    labels = spec["template"]["metadata"]["labels"]
    assert all(selector.get("matchLabels", selector).items() <= labels.items() for selector in selectors)
    assert (clients["metadata"]["name"], budget["spec"]["maxUnavailable"]) == ("zk-coord", 1)
    arguments = spec["template"]["spec"]["containers"][0]["args"]
    assert ("--tls-required" in arguments) == bool(values), "plain text would bypass tlsClientAuth"
    # Without one of these three, no pod would become ready.
    assert spec["serviceName"] == headless["metadata"]["name"]
    assert spec["podManagementPolicy"] == "Parallel"
    assert headless["spec"]["publishNotReadyAddresses"]


def test_chart_has_the_version_of_the_server() -> None:
    assert f"appVersion: {__version__}" in (CHART / "Chart.yaml").read_text().replace('"', "").splitlines()


def test_replicas_change_no_pod_and_founders_are_immutable() -> None:
    three, seven, other = (render(values)[-1]["spec"] for values in ("", "replicas=7", "replicas=7,founders=7"))

    assert seven == three | {"replicas": 7}
    assert other["selector"] != three["selector"]


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ("peerSecret=", "peerSecret is missing"),
        ("replicas=1", "less than founders"),
        ("founders=1", "cannot grow"),
        ("replicaCount=5", "replicaCount"),
    ],
)
def test_dangerous_values_are_refused(values: str, expected: str) -> None:
    assert expected in helm(values, "template").stderr


class Pods(ExitStack):
    """The pods of a StatefulSet as processes. Each has a loopback address for its name, and directories for volumes."""

    def __init__(self, directory: Path, stateful: Any) -> None:
        super().__init__()
        self._directory = directory
        self._network = new_network()
        self._name = stateful["metadata"]["name"]
        self._domain = f"{stateful['spec']['serviceName']}.prod.svc.cluster.local"
        pod = stateful["spec"]["template"]["spec"]
        (self._container,) = pod["containers"]
        self._secrets = {each["name"]: each["secret"]["secretName"] for each in pod["volumes"] if "secret" in each}
        self.servers: dict[int, Server] = {}

    def start(self, *ordinals: int) -> None:
        command = without_init(self._container["command"] + self._container["args"])
        for ordinal in ordinals:
            log = self._directory / f"{ordinal}.log"
            self.servers[ordinal] = self.enter_context(started(*self._inside(ordinal, command), log))

    def execute(self, command: str) -> None:
        """Run a command as `kubectl exec` does in the first pod."""
        done = finished(*self._inside(0, command.split()))
        assert done.returncode == 0, done.stderr

    def host(self, ordinal: int) -> str:
        return f"{self._network}.{ordinal + 1}"

    def passes(self, probe: str, ordinal: int) -> bool:
        request = self._container[f"{probe}Probe"]["httpGet"]
        (port,) = [each["containerPort"] for each in self._container["ports"] if each["name"] == request["port"]]
        with closing(HTTPConnection(self.host(ordinal), port, timeout=PATIENCE)) as connection:
            try:
                connection.request("GET", request["path"])
            except ConnectionRefusedError:
                return False
            return connection.getresponse().status == 200

    def until(self, probe: str, *ordinals: int) -> None:
        self.servers[ordinals[0]].until(lambda: all(self.passes(probe, ordinal) for ordinal in ordinals))

    def _inside(self, ordinal: int, command: list[str]) -> tuple[list[str], dict[str, str]]:
        """Return the command and the variables of a pod, with local addresses and paths."""
        name = f"{self._name}-{ordinal}"
        mounts = {
            mount["mountPath"]: self._directory / self._secrets.get(mount["name"], f"{mount['name']}-{ordinal}")
            for mount in self._container["volumeMounts"]
        }

        def local(text: str) -> str:
            text = text.replace("$(POD_NAME)", name).replace("0.0.0.0", self.host(ordinal))
            text = re.sub(rf"{self._name}-(\d+)\.{self._domain}", lambda found: self.host(int(found[1])), text)
            return re.sub(r"(?<==)/\S+(?=/)", lambda found: str(mounts[found[0]]), text)

        variables = {each["name"]: local(each.get("value", name)) for each in self._container["env"]}
        return [local(word) for word in command], variables


def write_secrets(directory: Path) -> None:
    for secret in "peers", "members", "clients":
        (directory / secret).mkdir()
    (directory / "peers" / "peers").write_text("0123456789abcdef")
    for secret in "members", "clients":
        authority = Authority(directory / secret)
        papers = authority.issue("zk-coord")
        for key, file in {"ca.crt": authority.pem, "tls.crt": papers.cert, "tls.key": papers.key}.items():
            file.rename(file.with_name(key))


@pytest.mark.e2e
@pytest.mark.slow
@pytest.mark.parametrize("values", ["", TLS], ids=["secret", "tls"])
def test_pods_form_a_cluster_and_restart_one_by_one(tmp_path: Path, values: str) -> None:
    write_secrets(tmp_path)
    tls = (
        client_context(*(tmp_path / "clients" / name for name in ("ca.crt", "tls.crt", "tls.key"))) if values else None
    )
    if tls is not None:
        tls.check_hostname = False
    with Pods(tmp_path, render(values)[-1]) as pods:
        pods.start(0)
        pods.until("startup", 0)
        assert pods.passes("liveness", 0)
        assert not pods.passes("readiness", 0)
        stranger = {"COORD_ID": "2", "COORD_CLIENT": f"{pods.host(1)}:0", "COORD_PEER": f"{pods.host(1)}:0"}
        with started(["coord", "serve", f"--join={pods.host(0)}:2888"], stranger, tmp_path / "log") as server:
            server.until_logged("no credentials")
        pods.start(1, 2)
        pods.until("readiness", 0, 1, 2)

        for ordinal in 2, 1, 0:
            pods.servers[ordinal].stop()
            with connect(f"{pods.host((ordinal + 1) % 3)}:2181", connect_timeout=PATIENCE, tls=tls) as client:
                client.create(f"/without-{ordinal}")
            if ordinal == 1:
                shutil.rmtree(tmp_path / "data-1")
            pods.start(ordinal)
            pods.until("readiness", ordinal)

        for ordinal in range(3):
            with connect(f"{pods.host(ordinal)}:2181", connect_timeout=PATIENCE, tls=tls) as client:
                assert all(client.exists(f"/without-{other}") for other in range(3))


@pytest.mark.e2e
@pytest.mark.slow
def test_more_replicas_join_and_do_not_split_the_cluster(tmp_path: Path) -> None:
    """The four new pods would be a majority of seven."""
    write_secrets(tmp_path)
    with Pods(tmp_path, render("replicas=7")[-1]) as pods:
        pods.start(3, 4, 5, 6)
        for ordinal, server in pods.servers.items():
            server.until_logged("not a member yet")
            assert not pods.passes("readiness", ordinal)
        pods.start(0, 1, 2)
        pods.until("readiness", 0, 1, 2)
        pods.execute("coord create /before")

        for command in re.findall(r" -- (coord member .*)", helm("replicas=7", "install", "--dry-run=client").stdout):
            pods.execute(command)
        pods.servers[6].stop()
        pods.start(6)
        pods.until("readiness", 3, 4, 5, 6)
        pods.execute(f"coord get /before --servers {pods.host(6)}:2181")

        for ordinal in 6, 5, 4, 3:
            pods.execute(f"coord member remove {ordinal + 1}")
            pods.servers[ordinal].stop()
        pods.execute("coord create /after")
