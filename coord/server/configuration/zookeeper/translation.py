"""Convert the entries of ZooKeeper's configuration to coord's settings.

This is the only translation. `coord serve --config zoo.cfg` gives it the entries of a file, and the image first
converts the variables of ZooKeeper's images to entries. The entries mean the same as in ZooKeeper's `QuorumPeerConfig`.
"""

import socket
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, NamedTuple

from coord.core.config import LARGEST_FRAME_BYTES
from coord.core.state.configuration import SERVER_ADDRESSES
from coord.platform.sockets import is_wildcard
from coord.server.configuration.settings import ConfigError
from coord.server.configuration.zookeeper.entries import (
    ConfigEntry,
    Entries,
    is_present,
    is_server,
    key_of,
    overlay,
    read_properties,
    read_text,
)
from coord.server.configuration.zookeeper.flags import FLAG_VARIABLES, read_flags
from coord.server.configuration.zookeeper.jaas import jaas_file, read_jaas
from coord.server.configuration.zookeeper.rules import TRANSLATED, Refused, rule_for
from coord.server.monitoring.four_letter_words import WORDS
from coord.server.storage.identity import IDENTITY_NAME
from coord_protocol.address import MAX_PORT, Address
from coord_protocol.errors import LocalProtocolError

UNLIMITED: Final = 2**31 - 1
SESSION_TICKS: Final = {"min": 2, "max": 20}  # ZooKeeper's default range of session timeouts
EVERYWHERE: Final = "0.0.0.0"

SIMPLE: Final[dict[str, tuple[str, Callable[[ConfigEntry], object]]]] = {
    "reconfigEnabled": ("reconfig", ConfigEntry.switch),
    "readonlymode.enabled": ("read_only_mode", ConfigEntry.switch),
    "jute.maxbuffer": ("limits.max_frame_bytes", lambda entry: entry.number(highest=LARGEST_FRAME_BYTES)),
    "maxCnxns": ("limits.max_connections", lambda entry: entry.number(lowest=0) or None),
    "maxClientCnxns": ("limits.max_connections_per_address", lambda entry: entry.number(lowest=0) or UNLIMITED),
    "znode.container.checkIntervalMs": ("timing.prune", lambda entry: entry.number() / 1000),
    "DigestAuthenticationProvider.superDigest": ("super_digest", lambda entry: entry.text),
    "ensembleAuthName": ("ensemble_names", ConfigEntry.items),
    "allowSaslFailedClients": ("sasl_allow_failed", ConfigEntry.exact_switch),
    "kerberos.removeHostFromPrincipal": ("kerberos.remove_host", ConfigEntry.exact_switch),
    "kerberos.removeRealmFromPrincipal": ("kerberos.remove_realm", ConfigEntry.exact_switch),
    "security.auth_to_local": ("kerberos.auth_to_local", lambda entry: entry.text),
}
"""Setting and conversion for each entry that depends on no other entry. The value None keeps coord's default."""


@dataclass(frozen=True, slots=True)
class Translation:
    """ZooKeeper's configuration in coord's terms."""

    settings: dict[str, Any] = field(default_factory=dict)
    """coord's settings by dotted key, such as "timing.min_session"."""

    directories: list[Path] = field(default_factory=list)
    """Directories that may contain ZooKeeper's data, which must then be imported."""

    ignored: list[str] = field(default_factory=list)
    """Names of the entries and variables that have no effect."""

    warnings: list[str] = field(default_factory=list)
    """Lines for the log, where the server acts differently than the operator may expect."""

    secret_files: list[Path] = field(default_factory=list)
    """Files of ZooKeeper's configuration that contain a secret."""


class _Server(NamedTuple):
    """An entry `server.N`."""

    peer: Address
    client: Address | None
    """The address behind the semicolon. Its host is a wildcard if the entry has only a port."""


def is_zoo_cfg(file: Path | None) -> bool:
    """Return whether the name of a configuration file says that the file has ZooKeeper's format."""
    return file is not None and file.suffix in (".cfg", ".properties")


def translate_file(environment: Mapping[str, str], file: Path | None, given: Mapping[str, Any]) -> Translation:
    """Translate a `zoo.cfg` and the JVM's flags, as `translate_entries` does. Without a file, the result is empty."""
    if file is None:
        return Translation()
    from_file, flags = read_properties(file, "--config"), read_flags(environment, [file.parent])
    for key, entry in from_file.items():
        # ZooKeeper prepends "zookeeper." to the name of a line. So only this spelling overrides a flag there.
        flag = flags.get(key, entry)
        if flag.text != entry.text and flag.name.removeprefix("zookeeper.") != entry.name:
            raise entry.contradicts(flag)
        if entry.name.startswith("zookeeper.") and "super" in key:
            raise ConfigError(
                f"{file}: ZooKeeper ignores {entry.name}, which names a superuser; remove the line, or its prefix"
            )
    return translate_entries(flags | from_file, environment, given)


def translate_entries(entries: Entries, environment: Mapping[str, str], given: Mapping[str, Any]) -> Translation:
    """Translate the entries, and the files that they name. Raises `ConfigError`.

    `given` has the settings of coord that will override the result, by dotted key.
    """
    if (dynamic := _find(entries, "dynamicConfigFile")) and dynamic.text:
        entries = overlay(entries, _read_dynamic(dynamic))
    ignored = _check(entries)
    ignored += [f"Java's own flags in {name}" for name in FLAG_VARIABLES if environment.get(name)]
    directories = [Path(entry.text) for name in ("dataDir", "dataLogDir") if (entry := _find(entries, name))]
    if not _find(entries, "dataDir"):
        raise ConfigError("dataDir is missing: add it to ZooKeeper's configuration file")
    data = directories[0]
    servers = {_id_of(key, entry): _parse_server(entry) for key, entry in entries.items() if is_server(key)}
    member = given.get("id") or _member(entries, data / "myid", is_cluster=len(servers) > 1)
    if servers and member not in servers:
        source = next(entry.source for key, entry in entries.items() if is_server(key))
        raise ConfigError(f"server.{member} is missing in {source}; add it, or correct the id of this server (myid)")
    settings = {
        "id": member,
        "data": data_directory(data),
        "client": _client(entries, servers.get(member), given),
        **_members(entries, servers, member),
        **_http(entries, given, is_cluster=len(servers) > 1),
        **_sessions(entries),
        **_access(entries),
    }
    for name, (setting, convert) in SIMPLE.items():
        if setting not in given and (entry := _find(entries, name)) and (value := convert(entry)) is not None:
            settings[setting] = value
    return Translation(settings, directories, ignored, secret_files=_secret_files(entries, settings))


def _read_dynamic(named_by: ConfigEntry) -> Entries:
    """Return the entries of the dynamic file. As in ZooKeeper, that file cannot override other settings."""
    entries = read_properties(Path(named_by.text), named_by.name)
    for key, entry in entries.items():
        if not is_server(key) and not key.startswith(("group", "weight", "version")):
            raise ConfigError(f"{entry.name}: {entry.source} may only list the servers; move the entry to zoo.cfg")
    return entries


def _secret_files(entries: Entries, settings: Mapping[str, Any]) -> list[Path]:
    files = []
    if "sasl_passwords" in settings:
        files.append(jaas_file(entries[key_of("java.security.auth.login.config")]))
    digest = _find(entries, "DigestAuthenticationProvider.superDigest")
    if digest and Path(digest.source).is_file():  # the source may also be a variable
        files.append(Path(digest.source))
    return files


def data_directory(data: Path) -> Path:
    """Return coord's directory for ZooKeeper's `dataDir`.

    It is a subdirectory, because `coord migrate` needs an empty directory, and `dataDir` has ZooKeeper's files.
    """
    return data if (data / IDENTITY_NAME).exists() else data / "coord"


def _check(entries: Entries) -> list[str]:
    """Return the names of the ignored entries. Raises `ConfigError` with one line for each refused entry."""
    ignored, refusals = [], []
    for key, entry in entries.items():
        rule = rule_for(key)
        if isinstance(rule, Refused) and entry.text and entry.text.lower() not in rule.unless:
            refusals.append(
                f"{entry.name}: cannot be translated for coord; remove it from {entry.source}, and {rule.remedy}"
            )
        elif rule is not TRANSLATED:
            ignored.append(entry.name)
        elif not entry.text and key != key_of("4lw.commands.whitelist"):
            # The default is no substitute: for example, ZooKeeper takes an empty address for loopback.
            refusals.append(f"{entry.name}: the value is empty; give a value, or remove it from {entry.source}")
    if refusals:
        raise ConfigError("\n".join(refusals))
    return ignored


def _find(entries: Entries, name: str) -> ConfigEntry | None:
    """Return the entry with this name; None if it is missing."""
    return entries.get(key_of(name))


def _is_on(entries: Entries, name: str, *, default: bool = False) -> bool:
    entry = _find(entries, name)
    return default if entry is None else entry.switch()


def _address(entries: Entries, host_name: str, port_name: str, default_port: int) -> Address:
    host, port = _find(entries, host_name), _find(entries, port_name)
    return Address(host.text.strip("[]") if host else EVERYWHERE, port.number(0, MAX_PORT) if port else default_port)


def _id_of(key: str, entry: ConfigEntry) -> int:
    return ConfigEntry(entry.name, key.removeprefix("server"), entry.source).number()


def _parse_server(entry: ConfigEntry) -> _Server:
    expected = "HOST:PORT:PORT or HOST:PORT:PORT;[HOST:]CLIENTPORT"
    if entry.text.partition(";")[0].lower().endswith(":observer"):
        raise entry.invalid(f"{expected}, and `coord member add --learner` instead of an observer")
    found = SERVER_ADDRESSES.fullmatch(entry.text)
    if found is None:
        raise entry.invalid(expected)
    try:
        client = found["client"] and Address.parse(f"{found['client_host'] or EVERYWHERE}:{found['client']}")
        return _Server(Address.parse(f"{found['host']}:{found['peer']}"), client or None)
    except LocalProtocolError:
        raise entry.invalid(expected) from None


def _member(entries: Entries, file: Path, *, is_cluster: bool) -> int:
    """Return the id of this member. The file `myid` takes precedence over the entry, which the image makes."""
    entry = _find(entries, "myid")
    if is_present(file):
        entry = ConfigEntry("myid", read_text(file, "dataDir").strip(), str(file))
    if entry is None and is_cluster:
        raise ConfigError(f"{file} is missing: write the number of this server to it, or give --id")
    if entry is None or (not is_cluster and entry.text.startswith("replace this text")):  # as Debian installs the file
        return 1
    return entry.number() if is_cluster else entry.number(lowest=0) or 1


def _client(entries: Entries, own: _Server | None, given: Mapping[str, Any]) -> str:
    """Return the address for clients. The server's own line takes precedence, but its wildcard opens no address that
    `clientPortAddress` has closed."""
    address = _address(entries, "clientPortAddress", "clientPort", 2181)
    if own is not None and own.client is not None:
        address = address._replace(port=own.client.port) if is_wildcard(own.client.host) else own.client
    elif not _find(entries, "clientPort") and "client" not in given:
        raise ConfigError(
            "clientPort is missing, so ZooKeeper accepts no plain text: add the entry, or give --client; for a port"
            " that accepts only TLS, also set tls.required"
        )
    return str(address)


def _members(entries: Entries, servers: Mapping[int, _Server], member: int) -> dict[str, Any]:
    """Return the settings for a cluster. A single server has none, unless it answers `reconfig` with its own line."""
    if len(servers) < 2 and not (servers and _is_on(entries, "reconfigEnabled")):
        return {}
    members = {}
    for number, (peer, _) in servers.items():
        # A wildcard cannot be published. If other members cannot reach this host name, they use their own list. A
        # wildcard in the line of another member leads to this machine.
        substitute = socket.gethostname() if number == member else "localhost"
        members[number] = str(peer._replace(host=substitute) if is_wildcard(peer.host) else peer)
    settings: dict[str, Any] = {"members": members}
    own = servers[member].peer
    if is_wildcard(own.host) or _is_on(entries, "quorumListenOnAllIPs"):
        settings["peer"] = f"{EVERYWHERE}:{own.port}"
    named = {number: str(client) for number, (_, client) in servers.items() if client and not is_wildcard(client.host)}
    if len(named) == len(servers):
        settings["member_clients"] = named
    elif member in named:
        settings["advertise_client"] = named[member]
    return settings


def _http(entries: Entries, given: Mapping[str, Any], *, is_cluster: bool) -> dict[str, Any]:
    """Return the settings for ZooKeeper's AdminServer and for its Prometheus exporter."""
    settings: dict[str, Any] = {}
    if _is_on(entries, "admin.enableServer", default=True) and "admin" not in given:
        settings["admin"] = str(_address(entries, "admin.serverAddress", "admin.serverPort", 8080))
        # Members that share a host's network compete for port 8080. ZooKeeper's members then also run without it.
        settings["admin_required"] = not is_cluster and _find(entries, "admin.serverPort") is not None
    provider = _find(entries, "metricsProvider.className")
    if provider is not None and provider.text.endswith(".PrometheusMetricsProvider"):
        address = str(_address(entries, "metricsProvider.httpHost", "metricsProvider.httpPort", 7000))
        if address != given.get("admin", settings.get("admin")):
            settings["metrics"] = address
    return settings


def _sessions(entries: Entries) -> dict[str, Any]:
    """Return the range of session timeouts. In ZooKeeper, the value -1 stands for the default."""
    settings = {}
    tick = _find(entries, "tickTime")
    for end, ticks in SESSION_TICKS.items():
        entry = _find(entries, f"{end}SessionTimeout")
        if entry is not None and entry.text != "-1":
            settings[f"timing.{end}_session"] = entry.number() / 1000
        elif tick is not None:
            settings[f"timing.{end}_session"] = tick.number() * ticks / 1000
    return settings


def _access(entries: Entries) -> dict[str, Any]:
    """Return the settings for logins and for four-letter words."""
    settings: dict[str, Any] = {}
    if words := _find(entries, "4lw.commands.whitelist"):
        settings["four_letter_words"] = [word for word in words.items() if word in (*WORDS, "*")]
    if jaas := _find(entries, "java.security.auth.login.config"):
        section = _find(entries, "sasl.serverconfig")
        settings |= read_jaas(jaas, section.text if section else "Server")
    if names := [entry.text for key, entry in entries.items() if key.startswith("superuser")]:
        settings["sasl_superusers"] = names
    if _is_on(entries, "sessionRequireClientSASLAuth"):
        settings["required_auth"] = ["sasl"]
    elif _is_on(entries, "enforce.auth.enabled"):
        schemes = _find(entries, "enforce.auth.schemes")
        if schemes is None or not schemes.items():
            raise ConfigError("enforce.auth.schemes is missing: list the schemes, or remove enforce.auth.enabled")
        settings["required_auth"] = schemes.items()
    elif schemes := _find(entries, "requireClientAuthScheme"):
        # Many guides have this entry, although ZooKeeper does not know it. The operator believes that it protects.
        settings["required_auth"] = schemes.items()
    return settings
