"""The Helm chart, rendered by helm. `containers/test_kubernetes.py` installs and runs it."""

import base64
import re
import subprocess
import tomllib
from dataclasses import asdict
from pathlib import Path
from typing import Any

import pytest

from coord.core.config import Limits
from coord.core.state.history.change_history import MAX_BACKLOG_BYTES
from coord.core.state.sessions.leases import MAX_SESSIONS_BYTES
from coord.version import __version__
from coord_client import Create, Set
from coord_client.sync import Client, connect
from coord_protocol.errors import NoNode, QuotaExceeded
from tests.docs.reader import examples_in
from tests.e2e.clusters import TEST_TIMEOUT
from tests.packaging.processes import PACKAGING, finished, new_network, started

pytestmark = pytest.mark.needs("helm", "ci group")

CHART = PACKAGING / "helm"
TLS = "tlsSecret=clients,tlsClientAuth=true"
INIT = "peerTlsSecret=,initSecret=files"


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


@pytest.mark.parametrize(
    ("values", "delay"), [("", 35), ("readinessDelaySeconds=65", 65), ("replicas=1,initialMembers=1", None)]
)
def test_readiness_is_delayed_unless_the_member_is_alone(values: str, delay: int | None) -> None:
    assert container_of(values)["readinessProbe"].get("initialDelaySeconds") == delay


def test_check_before_an_upgrade_names_the_stateful_set_of_the_release() -> None:
    metadata = render("")[-1]["metadata"]

    notes = helm("", "install", "--dry-run=client").stdout

    assert f"kubectl rollout status -n prod statefulset/{metadata['name']} " in notes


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
        ("resources.limits.memory=2900M", "clients can fill 2832Mi: raise it"),
        ("resources.limits.memory=4GB", "resources.limits.memory"),
        ("resources.requests.memory=lots", "resources.requests.memory"),
        ("resources.limits.cpu=0.2", "resources.requests.cpu"),
        ("resources.limits.memory=4G,resources.requests.memory=4Gi", "resources.requests.memory"),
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

    assert sources_by_port("", f"--values={tmp_path}/values.yaml")[2381] == [monitoring]


def test_network_policy_opens_the_peer_port_only_to_members() -> None:
    members = {"podSelector": {"matchLabels": {"app.kubernetes.io/name": "coord", "app.kubernetes.io/instance": "zk"}}}
    namespace: Any = {"podSelector": {}}
    office = {"ipBlock": {"cidr": "10.0.0.0/8"}}
    custom = "networkPolicy.clientsFrom[0].ipBlock.cidr=10.0.0.0/8,networkPolicy.httpFrom=null"

    assert sources_by_port("") == {2281: [members], 2181: [members, namespace], 2381: [namespace]}
    assert sources_by_port(custom) == {2281: [members], 2181: [members, office]}
    assert {port["containerPort"] for port in container_of("")["ports"]} == {2281, 2181, 2381}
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
    assert of_kind("Secret", render(INIT)) == []
    volumes = existing[-1]["spec"]["template"]["spec"]["volumes"]
    assert [each["secret"]["secretName"] for each in volumes if each["name"] == "superuser"] == ["mine"]


@pytest.mark.parametrize(
    ("values", "state_mib", "memory"),
    [
        ("", 256, "2832Mi"),
        ("limits.stateMiB=2048", 2048, "11792Mi"),
        ("resources.limits.memory=2.875Gi", 256, "2.875Gi"),
        ("resources.limits.memory=3G", 256, "3G"),
        ("resources.limits=null,resources.requests=null", 256, "2832Mi"),
        ("resources=null", 256, "2832Mi"),
    ],
)
def test_memory_limit_follows_the_limit_of_the_state(values: str, state_mib: int, memory: str) -> None:
    container = container_of(values)

    assert f"--max-state-bytes={state_mib << 20}" in container["args"]
    assert container["resources"]["limits"] == {"memory": memory}


@pytest.mark.parametrize(
    ("fitting", "excessive"),
    [
        ("2969567232", "2969567233"),
        ("2.9e9", "3.0e+9"),
        ('"2969567232"', '"+2969567233"'),
        ('"29E8"', '"3e9"'),
        ("2969567232000m", "2969567233000m"),
        ("2969567k", "2969568k"),
        ("2899968Ki", "2899969Ki"),
        ("2969M", "2970M"),
        ("2832Mi", "2833Mi"),
        ("2.9G", "3G"),
        ("2.765625Gi", "3Gi"),
        (".002T", ".003T"),
        ("0.002Ti", "1Ti"),
        ("0Pi", "1P"),
        ("0Ei", "1E"),
    ],
)
def test_memory_request_must_fit_into_the_limit_in_each_unit(tmp_path: Path, fitting: str, excessive: str) -> None:
    def request(memory: str) -> subprocess.CompletedProcess[str]:
        (tmp_path / "values.yaml").write_text(f"resources:\n  requests:\n    memory: {memory}\n")
        return helm("", "template", f"--values={tmp_path}/values.yaml")

    assert request(fitting).returncode == 0
    assert "2832Mi" in request(excessive).stderr


def test_request_may_equal_its_limit_in_another_unit() -> None:
    resources = container_of("resources.requests.cpu=700m,resources.limits.cpu=0.7")["resources"]

    assert resources["limits"] == {"cpu": "0.7", "memory": "2832Mi"}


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


@pytest.mark.e2e
def test_chart_and_image_have_the_addresses_of_init(tmp_path: Path) -> None:
    """`coord restore --folder` stores the peer addresses of `coord init`, and pods at other ports elect no leader."""
    pods = [f"zk-coord-{ordinal}.zk-coord-headless.prod.svc.cluster.local" for ordinal in range(3)]
    finished(["coord", "init", *pods], {}, tmp_path).check_returncode()
    init = tomllib.loads((tmp_path / "coord-cluster/member-1/coord.toml").read_text())
    ports = {name: int(init[name].rpartition(":")[2]) for name in ("client", "peer", "http")}
    members = ",".join(f"{member}={address}" for member, address in init["members"].items())

    container = container_of(INIT)
    _, headless = of_kind("Service", render(INIT))

    assert {f"--{name}={init[name]}" for name in ports} <= set(container["args"])
    assert f"--members={members}\n" in "".join(container["command"])
    assert {port["name"]: port["containerPort"] for port in container["ports"]} == ports
    assert {port["name"]: port["port"] for port in headless["spec"]["ports"]} == ports
    assert tomllib.loads((PACKAGING / "container.toml").read_text()).items() <= init.items()
    assert "EXPOSE {client} {peer} {http}\n".format(**ports) in (PACKAGING / "Dockerfile").read_text()


def write_all(client: Client, batches: list[list[str]], data: bytes, *, are_new: bool) -> None:
    for paths in batches:
        client.transaction(*(Create(path, data) if are_new else Set(path, data) for path in paths))


@pytest.mark.e2e
@pytest.mark.slow
@pytest.mark.needs_linux("/proc")
def test_full_state_with_snapshots_fits_into_its_share_of_the_memory(tmp_path: Path) -> None:
    """A client fills the state, and then overwrites all data twice, which causes snapshots."""
    state_mib, others_mib = 128, 128  # `others_mib` is a quarter of the chart's fixed amount
    limits = [option for option in container_of(f"limits.stateMiB={state_mib}")["args"] if "-bytes=" in option]
    address = f"{new_network()}.1:2181"
    with started(["coord", "serve", f"--client={address}", *limits], {}, tmp_path / "log") as server:
        server.until_logged("became leader")
        with connect(address, session_timeout=TEST_TIMEOUT) as client:
            batches = [[f"/{batch}-{each}" for each in range(10)] for batch in range(4 * state_mib)]
            for version in range(3):
                with pytest.raises(NoNode if version else QuotaExceeded):
                    write_all(client, batches, bytes(50_000), are_new=not version)
        server.until(lambda: server.log.read_text().count("snapshot saved") >= 2)
        status = Path(f"/proc/{server.process.pid}/status").read_text()

    (peak_kib,) = re.findall(r"VmHWM:\s*(\d+) kB", status)
    assert state_mib < int(peak_kib) >> 10 < 5 * state_mib + others_mib
