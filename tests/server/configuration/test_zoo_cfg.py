"""`coord serve --config zoo.cfg`: ZooKeeper's entries are translated, ignored or refused."""

from dataclasses import astuple, replace
from pathlib import Path

import pytest

from coord.cli.servers.doctor.configuration import check_configuration
from coord.server.configuration.loading import load_settings
from coord.server.configuration.settings import ConfigError, Settings
from coord.server.configuration.zookeeper.entries import key_of
from coord.server.configuration.zookeeper.rules import RULES, TRANSLATED, UNKNOWN, rule_for
from coord.server.configuration.zookeeper.translation import translate_file
from coord.server.configuration.zookeeper_data import require_import
from coord.server.security.users import read_users
from tests.docs.reader import ROOT

CLICKHOUSE = """
tickTime=2000
initLimit=300
syncLimit=10
maxClientCnxns=2000
maxSessionTimeout=60000000
dataLogDir={0}/logs
autopurge.snapRetainCount=10
autopurge.purgeInterval=1
preAllocSize=131072
snapCount=3000000
leaderServes=yes
standaloneEnabled=false
dynamicConfigFile={0}/zoo.cfg.dynamic
"""

JAAS = r"""
Client { DigestLoginModule required username="x" user_other="no"; };
/* Server { user_old="no"; }; */
Server {
    org.apache.zookeeper.server.auth.DigestLoginModule required
    // user_former="no"
    user_alice="a//b};\"" user_bob = plain;
    com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true keyTab="/zk.keytab" principal="zk/a@R";
};
"""


def settings_from(directory: Path, text: str, **environment: str) -> Settings:
    (directory / "zoo.cfg").write_text(f"dataDir={directory}\nclientPort=2181\n{text}")
    return load_settings(None, {}, translate_file(environment, directory / "zoo.cfg", {}).settings)


def test_each_setting_in_the_manual_of_zookeeper_has_a_rule() -> None:
    """The file lists the names in the Administrator's Guide of ZooKeeper 3.9."""
    names = Path(__file__).with_name("zookeeper_settings.txt").read_text().split()

    assert [name for name in names if rule_for(key_of(name)) is UNKNOWN] == []


def test_files_of_zookeeper_in_the_wrong_option_get_a_remedy(tmp_path: Path) -> None:
    (tmp_path / "zoo.cfg.new").write_text("dataDir=/var/lib/zookeeper")
    (tmp_path / "jaas.conf").write_text(JAAS)

    with pytest.raises(ConfigError, match=r"not TOML: .* end its name with \.cfg"):
        load_settings(tmp_path / "zoo.cfg.new", {})
    with pytest.raises(ConfigError, match=r"expected JSON .* to use a JAAS file"):
        read_users(tmp_path / "jaas.conf")
    with pytest.raises(ConfigError, match=r"no client could log in; .* to use a JAAS file"):
        settings_from(tmp_path, "sessionRequireClientSASLAuth=true")


def test_server_without_data_mentions_an_earlier_import_before_a_new_one(tmp_path: Path) -> None:
    """A second import would lack the writes since the first import."""
    (tmp_path / "version-2").mkdir()

    with pytest.raises(ConfigError, match=r"already migrated, .* --data\. Otherwise stop ZooKeeper .*/coord --id 1`;"):
        require_import(settings_from(tmp_path, ""), [tmp_path])


def test_each_translated_entry_is_documented() -> None:
    page = (ROOT / "coord/docs/guides/zookeeper-settings.md").read_text()
    names = [name for names, rule in RULES.items() if rule is TRANSLATED for name in names.split()]

    assert [name for name in names if "`" + name.replace(r"\d", "N").rstrip("*") not in page] == []


def test_configuration_in_the_manual_of_clickhouse_is_translated(tmp_path: Path) -> None:
    (tmp_path / "myid").write_text("2\n")
    with pytest.raises(ConfigError, match=r"zoo\.cfg\.dynamic: No such file .* dynamicConfigFile"):
        settings_from(tmp_path, CLICKHOUSE.format(tmp_path))
    lines = [f"server.{n}=zk{n}:2888:3888:participant;[0:0:0:0:0:0:0:0]:2182" for n in (1, 2)]
    (tmp_path / "zoo.cfg.dynamic").write_text("\n".join([*lines, "version=100000000"]))

    flags = "-Xmx128G -Dcom.sun.management.jmxremote -Dzookeeper.log.dir=/logs -Dzookeeper.root.logger=INFO,ROLLINGFILE"
    settings = settings_from(tmp_path, CLICKHOUSE.format(tmp_path), JVMFLAGS=flags)

    assert (settings.id, settings.members) == (2, {1: ("zk1", 2888), 2: ("zk2", 2888)})
    assert (settings.data, settings.client, settings.timing.max_session) == (tmp_path / "coord", ("0.0.0.0", 2182), 6e4)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("clientPortAddress=::1\nclientPort: 2182", {"client": ("::1", 2182)}),
        ("clientPortAddress=127.0.0.1\nserver.1=a:1:2;2182", {"client": ("127.0.0.1", 2182)}),
        ("reconfigEnabled true\nserver.1=a\\:1\\:2", {"reconfig": True, "members": {1: ("a", 1)}}),
        ("readonlymode.enabled=true", {"read_only_mode": True}),
        ("4lw.commands.whitelist=", {"four_letter_words": []}),
        ("admin.serverAddress=a\nadmin.serverPort=1", {"admin": ("a", 1), "admin_required": True}),
        ("DigestAuthenticationProvider.superDigest=root:YWJj", {"super_digest": "root:YWJj"}),
        ("superUser=a\nsuperUser.1=b", {"sasl_superusers": ["a", "b"]}),
        (
            "ensembleAuthName=a, b\nallowSaslFailedClients=true",
            {"ensemble_names": ["a", "b"], "sasl_allow_failed": True},
        ),
        ("enforce.auth.enabled=true\nenforce.auth.schemes=digest,ip", {"required_auth": ["digest", "ip"]}),
        ("requireClientAuthScheme=digest", {"required_auth": ["digest"]}),
        ("minSessionTimeout=-1\nmaxCnxns=0\nsslQuorum=false\nskipACL=no\npeerType=participant", {}),
    ],
)
def test_entries_change_only_their_settings(tmp_path: Path, text: str, expected: dict[str, object]) -> None:
    assert settings_from(tmp_path, text) == replace(settings_from(tmp_path, ""), **expected)  # type: ignore[arg-type]


def test_limits_and_times_are_converted(tmp_path: Path) -> None:
    settings = settings_from(
        tmp_path, "maxCnxns=7\nminSessionTimeout=500", JVMFLAGS="-Dznode.container.checkIntervalMs=250"
    )

    assert (settings.limits.max_connections, settings.timing.min_session, settings.timing.prune) == (7, 0.5, 0.25)


def test_client_addresses_are_published_unless_they_are_wildcards(tmp_path: Path) -> None:
    (tmp_path / "myid").write_text("1")

    named = settings_from(tmp_path, "server.1=a:1:2;x:3\nserver.2=b:1:2;y:3")
    mixed = settings_from(tmp_path, "server.1=a:1:2;x:3\nserver.2=b:1:2;3")
    wildcards = settings_from(tmp_path, "server.1=a:1:2;0.0.0.0:3\nserver.2=b:1:2;3")

    assert named.member_clients == {1: ("x", 3), 2: ("y", 3)}
    assert (mixed.published_client, wildcards.published_client) == (("x", 3), None)


@pytest.mark.parametrize("script", ["java.env", "zookeeper-env.sh", "environment"])
def test_logins_come_from_the_jaas_file_that_a_script_names(tmp_path: Path, script: str) -> None:
    (tmp_path / "jaas.conf").write_text(JAAS)
    (tmp_path / script).write_text(
        f'# -Dzookeeper.skipACL=yes\nSERVER_JVMFLAGS="-Djava.security.auth.login.config={tmp_path}/jaas.conf"\n'
    )
    text = "kerberos.removeHostFromPrincipal=true\nkerberos.removeRealmFromPrincipal=true\n"

    settings = settings_from(tmp_path, text + "sessionRequireClientSASLAuth=true\nsecurity.auth_to_local=RULE:[1:$1]")

    assert read_users(None, settings.sasl_passwords) == {"alice": 'a//b};"', "bob": "plain"}
    assert astuple(settings.kerberos) == (Path("/zk.keytab"), "zk/a@R", True, True, "RULE:[1:$1]")
    assert settings.required_auth == ["sasl"]
    with pytest.raises(ConfigError, match="no section Other"):
        settings_from(tmp_path, "sasl.serverconfig=Other")


@pytest.mark.parametrize(
    "text",
    [
        *("skipACL=yes", "secureClientPort=2281", "sslQuorum=true", "quorum.auth.serverRequireSasl=true", "weight.1=0"),
        *(
            "authProvider.1=com.example.Provider",
            "DigestAuthenticationProvider.digestAlg=SHA3-256",
            "audit.enable=true",
        ),
        *("admin.forceHttps=true", "db.autocreate=false", "jute.maxbuffer=50000000", "server.1=a:1:2|b:1:2", "new=1"),
    ],
)
def test_entry_that_demands_what_coord_lacks_is_refused(tmp_path: Path, text: str) -> None:
    with pytest.raises(ConfigError, match=f"^{text.partition('=')[0]}.*zoo.cfg"):
        settings_from(tmp_path, text)


def test_files_of_debians_package_are_understood(tmp_path: Path) -> None:
    (tmp_path / "myid").write_text("replace this text with the cluster-unique zookeeper's instance id (1-255)\n")
    (tmp_path / "environment").write_text('JAVA_OPTS="-Dzookeeper.ensembleAuthName=blue"\n')

    settings = settings_from(tmp_path, "")

    assert (settings.id, settings.ensemble_names) == (1, ["blue"])
    with pytest.raises(ConfigError, match=r"^myid"):
        settings_from(tmp_path, "server.1=a:1:2\nserver.2=b:1:2")


def test_harmless_flags_that_the_manual_lacks_are_ignored(tmp_path: Path) -> None:
    names = ["closeSessionTxn.enabled", "leaderConnectDelayDuringRetryMs", "server.principal", "kinit"]

    settings = settings_from(tmp_path, "", JVMFLAGS=" ".join(f"-Dzookeeper.{name}=1" for name in names))

    assert settings == settings_from(tmp_path, "")


def test_member_of_a_cluster_needs_its_id(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="myid is missing"):
        settings_from(tmp_path, "server.1=a:1:2\nserver.2=b:1:2")

    assert translate_file({}, tmp_path / "zoo.cfg", {"id": 2}).settings["id"] == 2


def test_doctor_reads_the_file_too(tmp_path: Path) -> None:
    expected = settings_from(tmp_path, "clientPort=2182")

    assert check_configuration(tmp_path / "zoo.cfg")[1] == expected
