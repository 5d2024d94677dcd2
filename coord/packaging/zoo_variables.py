"""Translate the configuration of the official ZooKeeper image into settings.

That image writes its ZOO_… variables to `zoo.cfg`, unless the file exists. So this module treats both the variables and
the lines of an existing file as entries of `zoo.cfg`.

An entry is translated if coord has an equivalent, and ignored if it only tunes ZooKeeper. Any other entry is refused,
because it might demand TLS or name other members.
"""

import re
import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from coord.admin.four_letter_words import WORDS
from coord.server.configuration.environment import parse_setting
from coord.server.configuration.settings import WILDCARDS, ConfigError
from coord.storage.identity import IDENTITY_NAME

ENTRIES: Final = {
    "ZOO_DATA_DIR": "dataDir",
    "ZOO_DATA_LOG_DIR": "dataLogDir",
    "ZOO_PORT": "clientPort",
    "ZOO_TICK_TIME": "tickTime",
    "ZOO_MAX_CLIENT_CNXNS": "maxClientCnxns",
    "ZOO_4LW_COMMANDS_WHITELIST": "4lw.commands.whitelist",
    "ZOO_ADMINSERVER_ENABLED": "admin.enableServer",
}
"""Name of the entry in `zoo.cfg` for each variable that corresponds to exactly one entry."""
OTHER_VARIABLES: Final = re.compile(
    r"ZOO_(MY_ID|SERVERS|CFG_EXTRA|CONF_DIR|(INIT|SYNC)_LIMIT|STANDALONE_ENABLED|AUTOPURGE_\w+|LOG\w+)"
)
"""Variables that are accepted besides `ENTRIES`. They are read separately, or ignored."""

SERVICE_LINK: Final = re.compile(r"\w+_SERVICE_(HOST|PORT)|\w+_PORT(_\d+_|=tcp://)")
"""Matches `NAME=value` for the variables that Kubernetes sets for each service. They are ignored, because a service
named zoo produces variables such as ZOO_PORT."""

SAME: Final = {
    "reconfigEnabled": "reconfig",
    "readonlymode.enabled": "read_only_mode",
    "jute.maxbuffer": "limits.max_frame_bytes",
    "DigestAuthenticationProvider.superDigest": "super_digest",
}
"""Name of coord's setting for each entry whose value needs no conversion."""
TUNING: Final = re.compile(
    r"(init|sync|globalOutstanding)Limit|(standalone|extendedTypes)Enabled|snapCount|preAllocSize|forceSync"
    r"|electionPortBindRetry|enforceQuota|(autopurge|log|root)\..*"
)
"""Entries that only tune ZooKeeper, and are ignored."""

_HOST: Final = r"(?:\[[^\]]+\]|[^:;|]+)"
SERVER: Final = re.compile(
    rf"(?P<host>{_HOST}):(?P<port>\d+):\d+(?::participant)?(?:;(?:(?P<client_host>{_HOST}):)?(?P<client_port>\d+))?"
)
SESSION_TICKS: Final = {"min": 2, "max": 20}  # ZooKeeper's default range of session timeouts
UNLIMITED: Final = 2**31 - 1


class Translation(NamedTuple):
    """The configuration of ZooKeeper's image, in coord's terms."""

    settings: dict[str, Any]
    """coord's settings by dotted key, such as "timing.min_session"."""

    zookeeper_directories: list[Path]
    """ZooKeeper's dataDir and dataLogDir, which may contain data that must be imported."""


def translate(environment: Mapping[str, str]) -> Translation:
    """Translate the variables of ZooKeeper's image, and the files `zoo.cfg` and `myid`. Raises `ConfigError`."""
    variables = {name: text for name, text in environment.items() if text and not SERVICE_LINK.match(f"{name}={text}")}
    entries = _entries(variables)
    data, logs = Path(entries.pop("dataDir", "/data")), Path(entries.pop("dataLogDir", "/datalog"))
    member = _member(variables, data / "myid")
    settings = {
        "id": member,
        # `coord import` needs an empty directory, and a volume may have ZooKeeper's files or lost+found.
        "data": data if (data / IDENTITY_NAME).exists() else data / "coord",
        **_take_addresses(entries, member),
        **_take_limits(entries),
        **{key: parse_setting(key, entries.pop(name)) for name, key in SAME.items() if name in entries},
    }
    unknown = [name for name in entries if not TUNING.fullmatch(name)]
    unknown += [
        name for name in variables.keys() - ENTRIES if name.startswith("ZOO_") and not OTHER_VARIABLES.fullmatch(name)
    ]
    if unknown:
        raise ConfigError(
            f"{', '.join(sorted(unknown))}: cannot be translated for coord; remove it from the variables or zoo.cfg,"
            " and use a setting of `coord serve --help`"
        )
    return Translation(settings, [data, logs])


def _entries(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the entries from the JVM's flags, and from `zoo.cfg` or, if that file does not exist, from the
    variables."""
    java = f"{variables.get('JVMFLAGS', '')} {variables.get('SERVER_JVMFLAGS', '')}"
    lines = re.findall(r"-D(?:zookeeper\.|(?=jute\.|readonlymode\.|java\.security\.auth\.))(\S+)", java)
    file = Path(variables.get("ZOO_CONF_DIR", "/conf"), "zoo.cfg")
    if file.exists():
        lines += [line for line in map(str.strip, file.read_text("latin-1").splitlines()) if line and line[0] != "#"]
    else:
        lines += [f"{entry}={variables[name]}" for name, entry in ENTRIES.items() if name in variables]
        lines += [*variables.get("ZOO_SERVERS", "").split(), *variables.get("ZOO_CFG_EXTRA", "").split()]
    return {name.strip(): text.strip() for name, _, text in (line.partition("=") for line in lines)}


def _member(variables: Mapping[str, str], file: Path) -> int:
    """Return the id of this member. As in the official image, the file `myid` takes precedence over ZOO_MY_ID."""
    if "COORD_ID" in variables:
        return _number("COORD_ID", variables["COORD_ID"])
    if file.exists():
        return _number(str(file), file.read_text("latin-1").strip())
    return _number("ZOO_MY_ID", variables.get("ZOO_MY_ID", "1"))


def _take_addresses(entries: dict[str, str], member: int) -> dict[str, Any]:
    """Remove the entries for addresses and members from `entries`, and return the equivalent settings."""
    admin_host = entries.pop("admin.serverAddress", "0.0.0.0")
    if entries.pop("admin.enableServer", "true").lower() != "true":
        admin_host = "127.0.0.1"  # the health check needs the HTTP port, so it stays open on loopback
    settings: dict[str, Any] = {"admin": f"{admin_host}:{entries.pop('admin.serverPort', '8080')}"}
    client_host, client_port = entries.pop("clientPortAddress", "0.0.0.0"), entries.pop("clientPort", "2181")
    listens_everywhere = entries.pop("quorumListenOnAllIPs", "").lower() == "true"
    servers = _take_servers(entries)
    if servers:
        if member not in servers:
            raise ConfigError(f"ZOO_SERVERS: server.{member} is missing; add it, or correct ZOO_MY_ID or the file myid")
        own = servers[member]
        client_host, client_port = own["client_host"] or client_host, own["client_port"] or client_port
        if len(servers) > 1:
            name = socket.gethostname() if own["host"].strip("[]") in WILDCARDS else own["host"]
            members = {number: f"{server['host']}:{server['port']}" for number, server in servers.items()}
            settings["members"] = members | {member: f"{name}:{own['port']}"}
            settings["peer"] = f"0.0.0.0:{own['port']}" if listens_everywhere else members[member]
            if client_host.strip("[]") in WILDCARDS:
                settings["advertise_client"] = f"{name}:{client_port}"
    return settings | {"client": f"{client_host}:{client_port}"}


def _take_servers(entries: dict[str, str]) -> dict[int, re.Match[str]]:
    """Remove the `server.N` entries from `entries`, and return their matches of `SERVER` by member id."""
    servers = {}
    for name in [name for name in entries if name.startswith("server.")]:
        text = entries.pop(name)
        server = SERVER.fullmatch(text)
        if server is None:
            raise ConfigError(
                f"{name} = {text!r}: expected HOST:PORT:PORT or HOST:PORT:PORT;CLIENTPORT; instead of an observer, run"
                " `coord member add --learner`"
            )
        servers[_number(name, name.removeprefix("server."))] = server
    return servers


def _take_limits(entries: dict[str, str]) -> dict[str, Any]:
    """Remove the entries for timeouts, limits and four-letter words from `entries`, and return the equivalent
    settings."""
    settings: dict[str, Any] = {}
    tick = entries.pop("tickTime", None)
    for end, ticks in SESSION_TICKS.items():
        if text := entries.pop(f"{end}SessionTimeout", None):
            settings[f"timing.{end}_session"] = _number(f"{end}SessionTimeout", text) / 1000
        elif tick:
            settings[f"timing.{end}_session"] = _number("ZOO_TICK_TIME", tick) * ticks / 1000
    if text := entries.pop("maxClientCnxns", None):
        settings["limits.max_connections_per_address"] = _number("ZOO_MAX_CLIENT_CNXNS", text, lowest=0) or UNLIMITED
    if text := entries.pop("4lw.commands.whitelist", None):
        words = parse_setting("four_letter_words", text)
        # As in ZooKeeper, unknown words are ignored.
        settings["four_letter_words"] = [word for word in words if word in (*WORDS, "*")]
    return settings


def _number(name: str, text: str, lowest: int = 1) -> int:
    if not re.fullmatch(r"[0-9]{1,10}", text) or int(text) < lowest:
        raise ConfigError(f"{name} = {text!r}: expected a whole number of at least {lowest}")
    return int(text)
