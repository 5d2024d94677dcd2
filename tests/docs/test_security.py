"""The documented limits are right, and the commands of the guides about security work."""

import re
from dataclasses import asdict
from pathlib import Path

import pytest

from coord.cli.common import lines
from coord.cli.export_import import reading
from coord.core import config
from coord.core.config import RETAINED_LOG_BYTES, SNAPSHOT_LOG_BYTES, HistorySettings, Limits
from coord.core.frontend.handlers import multi_read
from coord.core.state.history.change_history import MEMORY_BYTES
from coord.core.state.log import command_bodies
from coord.core.state.sessions import leases
from coord.core.state.znodes import acl, system
from coord.server.configuration import durations
from coord.server.network.admission import MAX_HANDSHAKES
from coord.testing.local.ports import free_ports
from coord_protocol import leases as lease_requests
from coord_protocol import multi, paths, policies, records, text_files
from tests.cli.setup.clusters import local_hosts
from tests.compatibility.foreign.clients import ZKCLI
from tests.docs.reader import (
    ROOT,
    Environment,
    blocks,
    examples_in,
    in_background,
    run_script,
    shell_environment,
)
from tests.java import SHORT_LIVED
from tests.packaging.processes import new_network
from tests.requirements import JARS

PAGE = "coord/docs/guides/security.md"
ROW = re.compile(r"^\|(?!-).*$(?!\n\|-)", re.MULTILINE)  # neither a table's head nor the line below it

UNITS = {"": 1, "bytes": 1, "MiB": 1 << 20, "GiB": 1 << 30, "days": 24 * 3600 * 1000}


def test_tables_of_limits_match_the_code() -> None:
    """The tables have each setting of `[limits]`."""
    settings = {f"limits.{name}": value for name, value in asdict(Limits()).items()}
    settings["limits.max_multi_operations"] = Limits().multi_operations
    settings |= {f"history.{name}": getattr(HistorySettings(), name) for name in ("memory_bytes", "max_bytes")}
    limits = settings | {"MAX_HANDSHAKES": MAX_HANDSHAKES}
    for module in acl, command_bodies, lease_requests, leases, multi, multi_read, paths, policies, records, system:
        limits |= vars(module)
    for module in config, durations, lines, reading, text_files:
        limits |= vars(module)
    table = (ROOT / "coord/docs/guarantees/limits.md").read_text()
    rows = re.findall(r"^\|[^|]+\| ([\d,]+) ?(\w*) \| `([\w.]+)` \|", table, re.MULTILINE)

    assert len(rows) == len(ROW.findall(table))
    for number, unit, name in rows:
        assert int(number.replace(",", "")) * UNITS[unit] == limits[name], name
    assert settings.keys() <= {name for _, _, name in rows}


def test_sizes_of_the_log_in_memory_match_the_code() -> None:
    section = (ROOT / "coord/docs/guarantees/limits.md").read_text().partition("## Memory of a server")[2]
    numbers = re.findall(r"(\d+) MiB", section.partition("\n## ")[0])

    assert list(map(int, numbers)) == [(RETAINED_LOG_BYTES + SNAPSHOT_LOG_BYTES) >> 20, MEMORY_BYTES >> 20]


def decode_commands(section: str) -> list[str]:
    return [text for _, text in blocks(PAGE, section)]


def example_with(word: str) -> str:
    (text,) = [example.text for example in examples_in(PAGE) if word in example.text]
    return text


def script_with_cluster(hosts: list[str], script: str) -> str:
    """Return a script that first writes the folder of a cluster. The function `start` starts the members."""
    return f"""
        refused() {{ "$@" && return 1; [ $? = 4 ]; }}
        start() {{ for each in coord-cluster/member-*; do coord serve --config $each/coord.toml 2>> log & done; }}
        shop="--profile coord-cluster/apps/shop/profile.toml"
        export COORD_PROFILE=$PWD/coord-cluster/operator/profile.toml
        coord init {" ".join(hosts)}
        {script}
    """


@pytest.mark.e2e
@pytest.mark.needs("bash")
def test_guide_adds_repairs_and_rekeys_an_application(tmp_path: Path) -> None:
    add, set_quota, list_and_remove = decode_commands("Add an application")
    rekey, undo, _ = decode_commands("Replace leaked credentials")
    repair, revoke = decode_commands("Act as an operator")
    (tmp_path / "program.py").write_text(example_with("connect(profile="))
    script = f"""
        start
        {add}
        python program.py
        {set_quota}
        coord acl set /shop/config world:anyone:
        refused coord get /config $shop
        coord acl set /shop app:shop:cdrwa 'sasl:a:r --no-such-option sasl:b:r'
        {repair}
        coord get /config $shop
        cp -r coord-cluster/apps/shop leaked
        before=$(coord get --stat /shop/config --json | grep -o '"mzxid": [0-9]*')
        before=${{before#* }}
        coord put /config damaged --profile leaked/profile.toml
        {rekey}
        {undo}
        refused coord get /config --profile leaked/profile.toml
        coord get /config $shop | grep 'only shop'
        coord lock /lock $shop -- sh -c 'touch locked; sleep 100' &
        until [ -e locked ]; do sleep 0.05; done
        id=$(coord get --stat /shop/lock/$(coord ls /shop/lock) --json | grep -o '"ephemeral_owner": [-0-9]*')
        id=$(printf '%#x' ${{id#* }})
        {revoke}
        coord lock /lock $shop -- coord get /config
        {list_and_remove}
    """

    run_script(script_with_cluster(local_hosts(1), script), shell_environment(), tmp_path)


@pytest.mark.e2e
@pytest.mark.needs("bash")
def test_guide_renews_certificates_after_and_before_they_expire(tmp_path: Path) -> None:
    """The members read the files in place."""
    (renew,) = decode_commands("Renew certificates and secrets")
    script = f"""
        coord renew --valid-for 1s
        sleep 2
        if coord serve --config coord-cluster/member-1/coord.toml 2> refusal; then false; fi
        grep 'certificate has expired.*coord renew' refusal
        {renew}
        start
        coord app add shop --timeout 60
        coord put --if-absent /config $shop
        cp -r coord-cluster/apps/shop earlier
        reloads() {{ grep -c 'certificates for clients were loaded' log; }}
        until [ $(grep -c 'serves clients on' log) -ge 3 ]; do sleep 0.1; done
        {renew}
        until [ $(reloads) -ge 3 ]; do sleep 0.1; done
        if cmp earlier/client.pem coord-cluster/apps/shop/client.pem; then false; fi
        coord put /config new $shop
        coord put /config old --profile earlier/profile.toml
    """

    run_script(script_with_cluster(local_hosts(3), script), shell_environment(), tmp_path)


@pytest.mark.ci
@pytest.mark.e2e
@pytest.mark.needs("bash")
def test_guide_replaces_all_keys_after_the_replacement_of_a_member(tmp_path: Path) -> None:
    *_, replace_keys = decode_commands("Replace leaked credentials")
    _, *replace_member = (text for _, text in blocks("coord/docs/guides/members.md", "Replace a failed member"))
    script = f"""
        start
        coord app add shop
        coord put --if-absent /config $shop
        kill $(jobs -p | sed -n 2p)
        {"".join(replace_member)}
        sed -i 's/^aliases.*/aliases = ["lb.example.com"]/' coord-cluster/hosts.toml
        {replace_keys}
        grep -F lb.example.com coord-cluster/hosts.toml
        kill $(jobs -p) || true; wait
        for n in 1 3 4; do mv leaked/member-$n/data coord-cluster/member-$n; done
        start
        coord app rekey shop
        grep -F 127.0.0.1:2181,127.0.0.1:2183,127.0.0.1:2184/shop coord-cluster/apps/shop/profile.toml
        for n in 1 3 4; do coord get /config $shop --servers 127.0.0.1:218$n/shop --timeout 30; done
        for old in operator apps/shop; do
            if coord ls / --profile leaked/$old/profile.toml --timeout 1; then false; fi
        done
    """
    script = script_with_cluster(["127.0.0.1"] * 3, script)

    run_script(script.replace("127.0.0.1", f"{new_network()}.1"), shell_environment(), tmp_path)


CURATOR_PROGRAM = """
import org.apache.curator.framework.*;
import org.apache.curator.retry.ExponentialBackoffRetry;

public class Shop {
    public static void main(String[] arguments) throws Exception {
        %s
        client.start();
        new org.apache.curator.framework.recipes.locks.InterProcessMutex(client, "/locks/report").acquire();
        System.exit(0);
    }
}
"""
KAZOO_PROGRAM = "%s\nclient.start(60)\nclient.Lock('/locks/report').acquire()\n"
LIBRARIES = """
    curator-recipes curator-framework curator-client zookeeper zookeeper-jute guava slf4j-api netty-codec netty-resolver
"""


@pytest.mark.e2e
@pytest.mark.needs("bash")
@pytest.mark.parametrize("client", ["kazoo", pytest.param("curator", marks=pytest.mark.needs("curator", "ecj"))])
def test_other_clients_use_the_folder_and_keep_their_znodes_private(tmp_path: Path, client: str) -> None:
    (host,) = local_hosts(1)
    jars = ":".join(str(JARS / f"{name}.jar") for name in LIBRARIES.split())
    java = f"ecj -11 -proc:none -nowarn -cp {jars} Shop.java; java {' '.join(SHORT_LIVED)} -cp .:{jars} Shop"
    file, program, command = {
        "kazoo": ("shop.py", KAZOO_PROGRAM % example_with("KazooClient("), "python shop.py"),
        "curator": ("Shop.java", CURATOR_PROGRAM % example_with("CuratorFrameworkFactory"), java),
    }[client]
    (tmp_path / file).write_text(program.replace("127.0.0.1:2181", host))
    script = f"""
        start
        coord app add shop
        cp coord-cluster/apps/shop/*.pem .
        {command}
        coord ls /locks $shop | grep report
        refused coord ls /shop/locks --profile coord-cluster/member-1/profile.toml
    """

    run_script(script_with_cluster([host], script), shell_environment(), tmp_path)


@pytest.mark.e2e
@pytest.mark.needs("openssl")
def test_guide_closes_a_cluster_and_sets_up_a_tenant(tmp_path: Path) -> None:
    add_password, remove_password = decode_commands("Change the ACLs of a subtree")
    superuser, close_root, erase_history, tenant, as_tenant = decode_commands("Secure a cluster with your own files")
    script = f"""
        refused() {{ "$@" && return 1; [ $? = 4 ]; }}
        {in_background(superuser)}
        echo secret > shop-password
        coord ls / --timeout 30
        {close_root}
        {erase_history}
        (export COORD_AUTH=digest:super:$(cat password); {tenant})
        ({as_tenant})
        refused coord put --if-absent /mine
        refused coord put --if-absent /shop/report/mine
        export COORD_AUTH=digest:shop:secret
        echo other > new-password
        {add_password}
        ({remove_password}
        coord get /shop/report)
        refused coord get /shop/report
    """

    run_script(script, one_server(), tmp_path, 60)


def one_server() -> Environment:
    """Variables with which a server and the commands use a free port instead of the default port."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    return shell_environment() | {"COORD_CLIENT": address, "COORD_SERVERS": address}


@pytest.mark.slow
@pytest.mark.e2e
@pytest.mark.needs("zookeeper")
@pytest.mark.timeout(180)
def test_guide_requires_a_login_with_a_password(tmp_path: Path) -> None:
    """`tests/server/security/logins/test_kerberos.py` runs the blocks about Kerberos."""
    serve, log_in, zkcli = decode_commands("Log in with a password")
    only_with_login = f"{log_in.rstrip()} --timeout 30; if coord ls / --timeout 1; then false; fi"
    script = f"""
        PATH=$PATH:{Path(ZKCLI).parent}
        {in_background(serve)}
        {only_with_login}
        {zkcli.replace("127.0.0.1:2181", "$COORD_SERVERS").rstrip()} > identities
        grep -x 'sasl: ann' identities
    """

    run_script(script, one_server(), tmp_path)
