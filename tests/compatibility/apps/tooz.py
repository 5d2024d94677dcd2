"""The unmodified tests of tooz, and then two agents with a group and a lock. The lock never has two holders."""

import re
from typing import Final

from tests.compatibility.apps.application import Application, Site, State
from tests.compatibility.apps.hosts import Host, expect, log

SUITES: Final = ("tooz.tests.test_coordination", "tooz.tests.test_partitioner")
EXPECTED: Final = "90 passed, 8 skipped"  # the skipped tests are for features that the ZooKeeper driver lacks
TEST_PACKAGES: Final = ("pytest", "testtools", "testscenarios", "fixtures", "ddt")
OTHER_DRIVERS: Final = ("etcd3gw", "sysv_ipc", "pymemcache", "redis")  # the tests import them


class Agents:
    """Two agents. The lock holder prints the members of the group."""

    def __init__(self, site: Site) -> None:
        run_suites(site)
        self._hosts = [site.host("agent1"), site.host("agent2")]
        for host in self._hosts:
            host.start([site.python, "-c", site.documented("python"), host.directory.name])

    def state(self) -> State | None:
        holders = [host for host in self._hosts if host.is_running() and reports(host)]
        assert len(holders) <= 1, "both agents hold the lock"
        return State(holders[0]) if holders else None

    def verify(self) -> None:
        seen = {host: len(reports(host)) for host in self._hosts if host.is_running()}
        members = " ".join(host.directory.name for host in seen)
        expect(f"the group is {members}", lambda: any(members in reports(host)[count:] for host, count in seen.items()))


def reports(host: Host) -> list[str]:
    """Return the lists of members that an agent has printed."""
    return re.findall(r"^members: (.*)\n", host.output.read_text(), re.MULTILINE)


def run_suites(site: Site) -> None:
    """Run the tests at one follower: they expect a session to see the writes of another at once, without `sync`."""
    host, url = site.host("suites"), f"kazoo://{site.addresses[0]}"
    host.start([site.python, "-m", "pytest", "-q", "--pyargs", *SUITES], TOOZ_TEST_URL=url)
    expect("the tests of tooz have ended", lambda: not host.is_running())
    summary = host.output.read_text().splitlines()[-1]
    log.info("%s", summary)
    assert summary.startswith(EXPECTED), f"the tests of tooz ended with {summary}, not with {EXPECTED}"
    assert "error" not in summary, f"the tests of tooz ended with {summary}"


APPLICATION: Final = Application(
    "tooz",
    "tooz",
    Agents,
    outage="no lock holder",
    packages=["tooz[zookeeper]==9.2.0", "kazoo==2.11.0", *TEST_PACKAGES, *OTHER_DRIVERS],
)
