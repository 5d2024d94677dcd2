"""ClickHouse with a replicated table on two servers. Each block reaches both, once, also after a server's restart."""

import re
from typing import Final

from coord.testing.local.ports import LOOPBACK, free_ports
from tests.compatibility.apps.application import Application, Site, State
from tests.compatibility.apps.hosts import Host, expect, request

PROGRAM: Final = "/usr/sbin/clickhouse-server"
SETTINGS: Final = """<yandex>
    {documented}
    <logger><level>information</level><console>1</console></logger>
    <listen_host>{host}</listen_host>
    <http_port>{http}</http_port>
    <tcp_port>{tcp}</tcp_port>
    <interserver_http_port>{interserver}</interserver_http_port>
    <interserver_http_host>{host}</interserver_http_host>
    <path>{home}/data/</path>
    <users_config>{home}/users.xml</users_config>
    <mark_cache_size>100000000</mark_cache_size>
    <remote_servers><main><shard>{replicas}</shard></main></remote_servers>
    <macros><replica>{home.name}</replica></macros>
</yandex>
"""
USERS: Final = f"""<yandex>
    <profiles><default/></profiles>
    <quotas><default/></quotas>
    <users><default>
        <password/><networks><ip>{LOOPBACK}</ip></networks><profile>default</profile><quota>default</quota>
    </default></users>
</yandex>
"""


class ClickHouse:
    """Two replicas. Both accept rows; their leader assigns merges."""

    def __init__(self, site: Site) -> None:
        nodes = "".join(f"<node><host>{host}</host><port>{port}</port></node>" for host, port in site.addresses)
        documented = re.sub(r"<node>.*</node>", nodes, site.documented("xml"), flags=re.DOTALL)
        ports = free_ports(2)
        replicas = "".join(f"<replica><host>{LOOPBACK}</host><port>{port}</port></replica>" for port in ports)
        common = {"documented": documented, "host": LOOPBACK, "replicas": replicas}
        self._http: dict[Host, int] = {}
        for number, tcp in enumerate(ports, 1):
            host = site.host(f"replica{number}")
            http, interserver = free_ports(2)
            settings = SETTINGS.format(home=host.directory, http=http, tcp=tcp, interserver=interserver, **common)
            host.write("users.xml", USERS)
            host.start([PROGRAM, f"--config-file={host.write('config.xml', settings)}"])
            self._http[host] = http
        expect("both servers answer", lambda: self._all_answer("SELECT 1", "1"))
        created = self._query(host, site.documented("sql"))
        assert self._all_answer("EXISTS TABLE numbers", "1"), f"ON CLUSTER did not create both tables: {created}"
        self._rows = 0

    def state(self) -> State | None:
        # The repeated block adds no row: the server finds its checksum among the znodes.
        if not self._all_answer("INSERT INTO numbers VALUES (1)", ""):
            return None
        leaders = (host for host in self._http if self._query(host, "SELECT is_leader FROM system.replicas") == "1")
        return State(next(leaders, None))

    def verify(self) -> None:
        for host in self._http:
            if host.is_running():
                self._insert(host)
        for host in self._http:
            host.ensure_running()
        expect("both replicas have all rows", lambda: self._all_answer("SELECT count() FROM numbers", str(self._rows)))
        assert all(host.is_running() for host in self._http), "a replica has exited"

    def _insert(self, host: Host) -> None:
        self._rows += 1
        expect("a row is inserted", lambda: self._query(host, f"INSERT INTO numbers VALUES ({self._rows})") == "")

    def _all_answer(self, query: str, expected: str) -> bool:
        return {self._query(host, query) for host in self._http if host.is_running()} == {expected}

    def _query(self, host: Host, query: str) -> str | None:
        answer = request(self._http[host], "/", query.encode())
        return answer and answer.strip()


APPLICATION: Final = Application(
    "clickhouse",
    "ClickHouse",
    ClickHouse,
    outage="read-only",
    survives_reconnect=False,
    programs={PROGRAM: "clickhouse-server"},
)
