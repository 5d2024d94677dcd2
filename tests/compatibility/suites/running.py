"""The suites, and how to run one: failed tests are repeated once, and each test gets an outcome."""

import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, Literal
from xml.etree import ElementTree

from coord.server.monitoring.statistics import ZOOKEEPER_VERSION
from coord.testing.local.ports import free_ports
from tests.bench.ensembles import Ensemble
from tests.bench.kinds import Coord, ZooKeeper
from tests.bench.machine import environment_with_bytecode
from tests.requirements import ZOOKEEPER_JAR

ROOT: Final = Path(__file__).resolve().parents[3]
PYTEST: Final = (
    *("uv", "run", "--project", str(ROOT), "--python", sys.executable),
    *("--isolated", "--locked", "--no-default-groups", "--group", "suites"),
    # kazoo's harness makes certificates with X509Extension, which 26.2 removed. In uv.lock, this pin would also hold
    # back the server's `cryptography`.
    *("--with", "pyopenssl==26.1.0"),
    *("python", "-m", "pytest", "--quiet", "--timeout=120"),  # seconds; one test takes 45
    *("-p", "no:warnings"),  # they concern the foreign library, because coord runs in other processes
    *("-o", "asyncio_mode=auto", "-o", "asyncio_default_fixture_loop_scope=function"),
)

NETTY: Final = [f"/usr/share/java/netty-{part}.jar" for part in ("codec", "resolver", "transport-native-unix-common")]
"""Jars that kazoo's ZooKeeper needs in addition to those in the manifest of Debian's jar."""

Outcome = Literal["passed", "flaky", "failed", "skipped"]


@dataclass(frozen=True, slots=True)
class Suite:
    """The test suite of a client library."""

    name: str
    package: str
    servers: Callable[[bool], AbstractContextManager[Mapping[str, str]]]
    """Run servers for the duration of the scope, ZooKeeper's if the argument is true. Yields environment variables for
    the tests."""

    not_on_zookeeper: frozenset[str] = frozenset()
    """Tests that are also skipped or fail with ZooKeeper, as printed by `python -m tests.compatibility.suites
    --zookeeper`."""


@contextmanager
def servers_of_kazoo(zookeeper: bool) -> Iterator[Mapping[str, str]]:
    """Environment for kazoo's tests, which start the servers themselves and skip tests for other versions. With CI set
    they also ask the servers for their version."""
    if zookeeper:
        yield {
            "CI": "1",
            "ZOOKEEPER_VERSION": "3.8.0",
            "ZOOKEEPER_CLASSPATH": ":".join([ZOOKEEPER_JAR, *NETTY]),
            "ZOOKEEPER_PORT_OFFSET": str(free_ports(25)[0]),  # first of the ports that it assigns
        }
    else:
        yield {
            "CI": "1",
            "ZOOKEEPER_VERSION": ZOOKEEPER_VERSION,
            "PYTHONWARNINGS": "ignore",  # such as the deprecation of eventlet, also in the workers of xdist
            "PYTEST_PLUGINS": "tests.compatibility.suites.kazoo_cluster",
            # Most tests mainly wait, and each class has its own cluster.
            "PYTEST_ADDOPTS": "-n 2 --dist loadscope",
        }


@contextmanager
def servers_of_aiozk(zookeeper: bool) -> Iterator[Mapping[str, str]]:
    """Run three servers for aiozk's tests, which connect to one of them."""
    with Ensemble(ZooKeeper() if zookeeper else Coord()) as ensemble:
        ensemble.start()
        host, port = ensemble.addresses[0]
        yield {"ZK_HOST": host, "ZK_PORT": str(port)}


SUITES: Final = {
    "kazoo": Suite(
        "kazoo 2.11.0",
        "kazoo.tests",
        servers_of_kazoo,
        frozenset({  # these need Kerberos
            "test_sasl.TestSASLGSSAPIAuthentication.test_connect_gssapi_auth",
            "test_sasl.TestSASLGSSAPIAuthentication.test_invalid_gssapi_auth",
        }),
    ),
    "aiozk": Suite("aiozk 0.32.0", "aiozk.test", servers_of_aiozk),
}  # fmt: skip


def run(suite: Suite, options: Sequence[str] = (), *, zookeeper: bool = False) -> dict[str, Outcome]:
    """Return the outcome of each test by name. `options`: more options for pytest, whose output is printed.

    Raises `CalledProcessError` if pytest could not run the tests, or found none.
    """
    with TemporaryDirectory(prefix="suites-") as directory, suite.servers(zookeeper) as environment:
        report = Path(directory) / "report.xml"

        def attempt(*more: str) -> dict[str, Outcome]:
            files = (f"--junit-xml={report}", "-o", f"cache_dir={directory}/cache")
            command = [*PYTEST, *files, *options, *more, "--pyargs", suite.package]
            done = subprocess.run(
                command, cwd=directory, env={**environment_with_bytecode(), **environment}, check=False
            )
            if done.returncode > 1:
                raise subprocess.CalledProcessError(done.returncode, command)
            return dict(outcomes(report))

        results = attempt()
        if "failed" in results.values():
            again = attempt("--last-failed")
            results |= {name: "flaky" for name, outcome in again.items() if outcome == "passed"}
        return results


def outcomes(report: Path) -> Iterator[tuple[str, Outcome]]:
    """Outcomes of the tests in a JUnit report from pytest. A passed test has no child elements."""
    for test in ElementTree.parse(report).iter("testcase"):
        name = f"{test.get('classname')}.{test.get('name')}"
        said = {each.tag for each in test}
        if said & {"failure", "error"}:
            yield name, "failed"
        else:
            yield name, "skipped" if "skipped" in said else "passed"
