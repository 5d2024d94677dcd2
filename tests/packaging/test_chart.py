"""The Helm chart: rendered by helm, validated against the schemas of Kubernetes, and run as local processes."""

import base64
import re
import shlex
import shutil
import subprocess
from contextlib import ExitStack, closing
from dataclasses import asdict
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

from coord.core.config import Limits
from coord.core.state.history.change_history import MAX_BACKLOG_BYTES
from coord.core.state.sessions.leases import MAX_SESSIONS_BYTES
from coord.core.state.znodes.acl import digest_of
from coord.version import __version__
from coord_client import ACL, Create, Set
from coord_client.renewal import tls_files
from coord_client.sync import Client, connect
from coord_protocol.errors import NoAuth, NoNode, OperationTimeout, QuotaExceeded
from tests.certificates import Authority
from tests.docs.reader import examples_in, run_script, shell_blocks, shell_environment
from tests.e2e.clusters import TEST_TIMEOUT
from tests.packaging.api_server import api_server
from tests.packaging.processes import PACKAGING, Server, finished, new_network, started, without_init

pytestmark = pytest.mark.needs("helm", "ci group")

CHART = PACKAGING / "helm"
TLS = "tlsSecret=clients,tlsClientAuth=true"
INIT = "peerTlsSecret=,initSecret=files"
PASSWORD = "of-the-superuser"
SINGLE = "replicas=1,initialMembers=1"


def helm(values: str, *command: str) -> subprocess.CompletedProcess[str]:
    arguments = ["zk", str(CHART), "--namespace=prod", f"--set=image=example/coord:1,peerTlsSecret=members,{values}"]
    return subprocess.run(["helm", *command, *arguments], capture_output=True, text=True, check=False)


def render(values: str, *options: str) -> list[Any]:
    """Return the resources, sorted by kind and name. The StatefulSet comes last."""
    import yaml  # the default tier collects this module without the group `ci`

    done = helm(values, "template", *options)
    assert done.returncode == 0, done.stderr
    return sorted(yaml.safe_load_all(done.stdout), key=lambda each: (each["kind"], each["metadata"]["name"]))


def of_kind(kind: str, resources: list[Any]) -> list[Any]:
    return [each for each in resources if each["kind"] == kind]


def container_of(values: str) -> Any:
    return render(values)[-1]["spec"]["template"]["spec"]["containers"][0]


@pytest.mark.parametrize(
    ("values", "kubernetes"),
    [("", "1.27"), (f"{TLS},storage.className=ssd,env[0].name=A,env[0].value=b", "1.32"), (INIT, "1.32")],
)
def test_resources_are_valid_and_fit_together(values: str, kubernetes: str) -> None:
    from kubernetes_validate import validate

    _, budget, *_, clients, headless, stateful = resources = render(values)

    for resource in resources:
        validate(resource, kubernetes, strict=True)
    spec = stateful["spec"]
    selectors = [each["spec"]["selector"] for each in (budget, clients, headless, stateful)]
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


def test_pods_publish_their_names_only_on_request() -> None:
    assert "--advertise-client" not in str(container_of("publishClientAddresses=false"))
    assert "--advertise-client" in str(container_of("publishClientAddresses=true"))


@pytest.mark.parametrize(("values", "otherwise"), [("", "ScheduleAnyway"), ("requireZones=true", "DoNotSchedule")])
def test_members_are_spread_over_zones(values: str, otherwise: str) -> None:
    pod = render(values)[-1]["spec"]["template"]

    (spread,) = pod["spec"]["topologySpreadConstraints"]
    assert spread.pop("labelSelector")["matchLabels"].items() <= pod["metadata"]["labels"].items()
    assert spread == {"topologyKey": "topology.kubernetes.io/zone", "maxSkew": 1, "whenUnsatisfiable": otherwise}


def test_replicas_change_no_pod_and_initial_members_are_immutable() -> None:
    three, seven, other = (render(values)[-1]["spec"] for values in ("", "replicas=7", "replicas=7,initialMembers=7"))

    assert seven == three | {"replicas": 7}
    assert other["selector"] != three["selector"]


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ("peerTlsSecret=", "initSecret is missing"),
        ("peerSecret=peers", "peerSecret"),
        ("initSecret=files", "remove peerTlsSecret"),
        ("tlsRequired=true", "need certificates"),
        ("replicas=1", "less than initialMembers"),
        ("initialMembers=1", "cannot grow"),
        ("replicaCount=5", "replicaCount"),
        ("resources.limits.memory=2Gi", "clients can fill 2832Mi: raise it"),
        ("resources.limits.memory=4000000000", "give it in Mi or Gi"),
        ("env[0].name=COORD_LIMITS_MAX_STATE_BYTES", "use the value limits.stateMiB"),
        ("env[0].name=COORD_SUPER_DIGEST", "use the value superuserSecret"),
    ],
)
def test_dangerous_values_are_refused(values: str, expected: str) -> None:
    assert expected in helm(values, "template").stderr


@pytest.mark.parametrize("options", [(), ("--is-upgrade", "--set=replicas=5")], ids=["install", "upgrade"])
def test_members_always_use_tls(options: tuple[str, ...]) -> None:
    """The default values have no certificates, and are refused."""
    for values in "", INIT:
        arguments = render(values, *options)[-1]["spec"]["template"]["spec"]["containers"][0]["args"]
        assert {"--peer-tls-ca", "--peer-tls-cert", "--peer-tls-key"} <= {each.partition("=")[0] for each in arguments}

    command = ["helm", "template", "zk", str(CHART), "--set=image=example/coord:1", *options]
    assert "initSecret is missing" in subprocess.run(command, capture_output=True, text=True, check=False).stderr


def sources_by_port(values: str, *options: str) -> dict[int, list[Any]]:
    """Return the sources that the NetworkPolicy allows for each port, and check that it applies to the members."""
    policy, *_, stateful = render(values, *options)
    spec = policy["spec"]
    assert spec["podSelector"]["matchLabels"].items() <= stateful["spec"]["template"]["metadata"]["labels"].items()
    assert spec["policyTypes"] == ["Ingress"]
    sources: dict[int, list[Any]] = {}
    for rule in spec["ingress"]:
        assert rule["from"], "a rule without sources allows all sources"
        assert rule["ports"], "a rule without ports allows all ports"
        for port in rule["ports"]:
            sources.setdefault(port["port"], []).extend(rule["from"])
    return sources


def test_values_of_the_guide_open_the_http_port_to_a_namespace(tmp_path: Path) -> None:
    (example,) = [each for each in examples_in("coord/docs/guides/deployment.md") if each.language == "yaml"]
    (tmp_path / "values.yaml").write_text(example.text)
    monitoring = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "monitoring"}}}

    assert sources_by_port("", f"--values={tmp_path}/values.yaml")[8080] == [monitoring]


def test_network_policy_opens_the_peer_port_only_to_members() -> None:
    members = {"podSelector": {"matchLabels": {"app.kubernetes.io/name": "coord", "app.kubernetes.io/instance": "zk"}}}
    namespace: Any = {"podSelector": {}}
    office = {"ipBlock": {"cidr": "10.0.0.0/8"}}
    custom = "networkPolicy.clientsFrom[0].ipBlock.cidr=10.0.0.0/8,networkPolicy.httpFrom=null"

    assert sources_by_port("") == {2888: [members], 2181: [members, namespace], 8080: [namespace]}
    assert sources_by_port(custom) == {2888: [members], 2181: [members, office]}
    assert {port["containerPort"] for port in container_of("")["ports"]} == {2888, 2181, 8080}
    assert of_kind("NetworkPolicy", render("networkPolicy.enabled=false")) == []


def password_in(resources: list[Any]) -> bytes:
    (secret,) = of_kind("Secret", resources)
    return base64.b64decode(secret["data"]["password"])


def test_each_installation_gets_its_own_password_or_an_existing_secret() -> None:
    first, second = password_in(render("")), password_in(render(""))
    existing = render("superuserSecret=mine")

    assert first != second
    assert len(first) == 32
    assert of_kind("Secret", existing) == []
    volumes = existing[-1]["spec"]["template"]["spec"]["volumes"]
    assert [each["secret"]["secretName"] for each in volumes if each["name"] == "superuser"] == ["mine"]


def test_upgrade_keeps_the_password(tmp_path: Path) -> None:
    installed = render("")

    with api_server(installed, "prod", tmp_path) as kubeconfig:
        options = "--is-upgrade", "--dry-run=server", "--disable-openapi-validation", f"--kubeconfig={kubeconfig}"
        upgraded = render("", *options)

    assert password_in(upgraded) == password_in(installed)


@pytest.mark.parametrize(
    ("values", "state_mib", "memory"),
    [
        ("", 256, "2832Mi"),
        ("limits.stateMiB=2048", 2048, "11792Mi"),
        ("resources.limits.memory=2.875Gi", 256, "2.875Gi"),
        ("resources=null", 256, "2832Mi"),
    ],
)
def test_memory_limit_follows_the_limit_of_the_state(values: str, state_mib: int, memory: str) -> None:
    container = container_of(values)

    assert f"--max-state-bytes={state_mib << 20}" in container["args"]
    assert container["resources"]["limits"] == {"memory": memory}


def test_memory_limit_covers_each_limit_of_memory() -> None:
    """A new setting that limits memory must be set by the chart, or be listed here."""
    within_others = {"max_frame_bytes", "max_output_bytes"}
    container = container_of("")
    flags = dict(argument.removeprefix("--").replace("-", "_").partition("=")[::2] for argument in container["args"])
    limits = {name: int(flags[name]) for name in asdict(Limits()).keys() - within_others if name.endswith("_bytes")}

    state = 2 * limits.pop("max_state_bytes") + MAX_SESSIONS_BYTES
    needed = 2 * state + int(flags["max_state_bytes"]) + sum(limits.values()) + (512 << 20)
    needed += int(flags["history_memory_bytes"]) + MAX_BACKLOG_BYTES

    assert container["resources"]["limits"]["memory"] == f"{needed >> 20}Mi"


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

    def execute(self, command: str) -> str:
        """Run a command as `kubectl exec` does in the first pod, and return its output."""
        done = finished(*self._inside(0, shlex.split(command)))
        assert done.returncode == 0, done.stderr
        return done.stdout

    def host(self, ordinal: int) -> str:
        return f"{self._network}.{ordinal + 1}"

    def passes(self, probe: str, ordinal: int) -> bool:
        request = self._container[f"{probe}Probe"]["httpGet"]
        (port,) = [each["containerPort"] for each in self._container["ports"] if each["name"] == request["port"]]
        with closing(HTTPConnection(self.host(ordinal), port, timeout=TEST_TIMEOUT)) as connection:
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
            return re.sub(r"(?:^|(?<=[=<]))/\S+(?=/)", lambda found: str(mounts[found[0]]), text)

        variables = {each["name"]: local(each.get("value", name)) for each in self._container["env"]}
        return [local(word) for word in command], variables


def write_secrets(directory: Path) -> None:
    for secret in "members", "clients", "zk-coord-superuser":
        (directory / secret).mkdir()
    (directory / "zk-coord-superuser" / "password").write_text(PASSWORD)
    for secret in "members", "clients":
        authority = Authority(directory / secret)
        papers = authority.issue("zk-coord")
        for key, file in {"ca.crt": authority.pem, "tls.crt": papers.cert, "tls.key": papers.key}.items():
            file.rename(file.with_name(key))


@pytest.mark.e2e
@pytest.mark.slow
@pytest.mark.parametrize("values", ["", TLS], ids=["plain clients", "tls clients"])
def test_pods_form_a_cluster_and_restart_one_by_one(tmp_path: Path, values: str) -> None:
    write_secrets(tmp_path)
    tls = (
        tls_files(*(tmp_path / "clients" / name for name in ("ca.crt", "tls.crt", "tls.key"))).value if values else None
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
            server.until_logged("only one of the two members uses TLS")
        pods.start(1, 2)
        pods.until("readiness", 0, 1, 2)

        for ordinal in 2, 1, 0:
            pods.servers[ordinal].stop()
            with connect(f"{pods.host((ordinal + 1) % 3)}:2181", connect_timeout=TEST_TIMEOUT, tls=tls) as client:
                client.create(f"/without-{ordinal}")
            if ordinal == 1:
                shutil.rmtree(tmp_path / "data-1")
            pods.start(ordinal)
            pods.until("readiness", ordinal)

        for ordinal in range(3):
            with connect(f"{pods.host(ordinal)}:2181", connect_timeout=TEST_TIMEOUT, tls=tls) as client:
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
        pods.execute("coord put --if-absent /before")

        for command in re.findall(r" -- (coord member .*)", helm("replicas=7", "install", "--dry-run=client").stdout):
            pods.execute(command)
        pods.servers[6].stop()
        pods.start(6)
        pods.until("readiness", 3, 4, 5, 6)
        pods.execute(f"coord get /before --servers {pods.host(6)}:2181")

        for ordinal in 6, 5, 4, 3:
            pods.execute(f"coord member remove {ordinal + 1}")
            pods.servers[ordinal].stop()
        pods.execute("coord put --if-absent /after")


@pytest.mark.e2e
def test_closed_root_is_left_to_the_superuser_and_stays_as_the_superuser_sets_it(tmp_path: Path) -> None:
    write_secrets(tmp_path)
    chosen = [ACL(5, "world", "anyone")]
    with Pods(tmp_path, render(f"{SINGLE},closedRoot=true")[-1]) as pods:
        address = f"{pods.host(0)}:2181"
        pods.start(0)
        pods.until("startup", 0)
        with connect(address, connect_timeout=TEST_TIMEOUT) as first_client, pytest.raises(NoAuth):
            first_client.set_acl("/", chosen)
        notes = helm(f"{SINGLE},closedRoot=true", "install", "--dry-run=client").stdout
        (create,) = re.findall(r" -- (sh -c .*)", notes)
        assert pods.execute(create.replace("USER:DIGEST", digest_of(b"app:password"))) == "0\n"
        with connect(address, auth=[("digest", f"super:{PASSWORD}")]) as superuser:
            superuser.set_acl("/", chosen)

        pods.servers[0].stop()
        pods.start(0)

        with connect(address, connect_timeout=TEST_TIMEOUT) as client:
            assert list(client.get_acl("/")[0]) == chosen


@pytest.mark.e2e
def test_required_tls_refuses_plain_text_and_needs_no_client_certificate(tmp_path: Path) -> None:
    write_secrets(tmp_path)
    tls = tls_files(tmp_path / "clients/ca.crt").value
    tls.check_hostname = False
    with Pods(tmp_path, render(f"{SINGLE},tlsSecret=clients,tlsRequired=true")[-1]) as pods:
        pods.start(0)
        pods.until("readiness", 0)

        with connect(f"{pods.host(0)}:2181", connect_timeout=TEST_TIMEOUT, tls=tls) as client:
            client.create("/encrypted")
        with pytest.raises(OperationTimeout), connect(f"{pods.host(0)}:2181", connect_timeout=1):
            pass


@pytest.mark.e2e
def test_guide_runs_pods_from_the_files_of_init(tmp_path: Path) -> None:
    """The pods have addresses instead of names, so the certificate also gets these addresses."""
    install, add = shell_blocks("coord/docs/guides/deployment.md")
    *init, _, helm_install = install.splitlines()
    values = f"{INIT},replicas=4"
    assert "initSecret=" in helm_install
    assert of_kind("Secret", render(values)) == []
    with Pods(tmp_path, render(values)[-1]) as pods:
        aliases = "".join(f" --alias {pods.host(ordinal)}" for ordinal in range(4))
        run_script("\n".join(init) + f"{aliases}\ncp -r coord-cluster/member-1 files", shell_environment(), tmp_path)
        pods.start(0, 1, 2, 3)
        pods.until("readiness", 0, 1, 2)
        assert all(pods.passes(probe, 0) for probe in ("startup", "liveness"))

        for command in re.findall(r" -- (coord .*)", helm(values, "install", "--dry-run=client").stdout):
            pods.execute(command)
        pods.until("readiness", 3)
        run_script(add.splitlines()[1].replace("localhost", pods.host(3)), shell_environment(), tmp_path)

        with connect(f"{pods.host(1)}:2181", profile=tmp_path / "coord-cluster/apps/shop/profile.toml") as client:
            client.sync()
            client.create("/shop/mine")
            with pytest.raises(NoAuth):
                client.create("/outside")


def write_all(client: Client, batches: list[list[str]], data: bytes, *, are_new: bool) -> None:
    for paths in batches:
        client.transaction(*(Create(path, data) if are_new else Set(path, data) for path in paths))


@pytest.mark.e2e
@pytest.mark.slow
@pytest.mark.needs_linux("/proc")
def test_full_state_with_snapshots_fits_into_its_share_of_the_memory(tmp_path: Path) -> None:
    """A client fills the state, and then overwrites all data twice, which causes snapshots."""
    state_mib, others_mib = 128, 128  # `others_mib` is a quarter of the chart's fixed amount
    write_secrets(tmp_path)
    with Pods(tmp_path, render(f"{SINGLE},limits.stateMiB={state_mib}")[-1]) as pods:
        pods.start(0)
        pods.until("readiness", 0)
        with connect(f"{pods.host(0)}:2181", session_timeout=TEST_TIMEOUT) as client:
            batches = [[f"/{batch}-{each}" for each in range(10)] for batch in range(4 * state_mib)]
            for version in range(3):
                with pytest.raises(NoNode if version else QuotaExceeded):
                    write_all(client, batches, bytes(50_000), are_new=not version)
        server = pods.servers[0]
        server.until(lambda: server.log.read_text().count("snapshot saved") >= 2)
        status = Path(f"/proc/{server.process.pid}/status").read_text()

    (peak_kib,) = re.findall(r"VmHWM:\s*(\d+) kB", status)
    assert state_mib < int(peak_kib) >> 10 < 5 * state_mib + others_mib
