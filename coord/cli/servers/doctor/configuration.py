"""Checks of a server's configuration file by `coord doctor`."""

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

from coord.cli.servers.doctor.certificates import check_certificates
from coord.cli.servers.doctor.findings import Finding, bad, ok, warn
from coord.platform.descriptors import RESERVED, max_file_descriptors, room_for_clients
from coord.server.configuration.loading import load_settings
from coord.server.configuration.plausibility import implausible_settings
from coord.server.configuration.settings import ConfigError, Settings
from coord.server.security.kerberos import check_keytab
from coord.server.security.member_cas import refuse_shared_ca
from coord.server.security.unsafe_settings import exposed_files, unsafe_settings
from coord.server.security.users import read_users
from coord_protocol.dns import is_loopback_alias, look_up


def check_configuration(path: Path) -> tuple[list[Finding], Settings | None]:
    """Check a configuration file. Return the findings, and the settings or None if they are invalid."""
    try:
        settings = load_settings(path, {})
    except ConfigError as error:
        remedy = f"correct {path}"
        return [bad("configuration", line, remedy) for line in str(error).splitlines()], None
    findings = [ok("configuration", f"{path}: all settings are known and consistent")]
    if settings.join is None:
        findings += [check_voters(len(settings.voters))]
    findings += [
        *_check_plausibility(settings),
        *_check_secrets(settings),
        *_check_security(settings, path),
        *_check_addresses(settings),
        *_check_names(settings),
        *_check_limits(settings),
    ]
    findings += [*check_certificates(settings.tls, "tls"), *check_certificates(settings.peer_tls, "peer_tls")]
    return findings, settings


def check_voters(count: int) -> Finding:
    """Judge the number of voters: a single voter survives no failure, and an even number gains nothing."""
    survived = (count - 1) // 2
    if count == 1:
        return warn("voters", "only one voter: its failure stops the cluster", "run three, on three machines")
    if count % 2 == 0:
        return warn(
            "voters",
            f"{count} voters tolerate the loss of {survived}, as do {count - 1}, but each write waits for one more "
            "voter",
            f"run {count - 1} or {count + 1}",
        )
    return ok("voters", f"{count}, of which {count - survived} must run")


def _check_plausibility(settings: Settings) -> Iterator[Finding]:
    warnings = implausible_settings(settings)
    yield from (warn(each.table, each.text, each.remedy) for each in warnings)
    if all(each.table != "timing" for each in warnings):
        yield ok("timing", "the heartbeat, election, tick and session timeouts are consistent")


def _check_secrets(settings: Settings) -> Iterator[Finding]:
    """Read the secrets with the functions that the server calls at its start."""
    for check, source, read in (
        (
            "sasl_users",
            settings.sasl_users or settings.sasl_passwords,
            partial(read_users, settings.sasl_users, settings.sasl_passwords),
        ),
        ("kerberos.keytab", settings.kerberos.keytab, partial(check_keytab, settings.kerberos)),
    ):
        if source:
            try:
                read()
                yield ok(check, "the server can use it")
            except ConfigError as error:
                yield bad(check, str(error), "correct it: the server would not start")


def _check_security(settings: Settings, path: Path) -> Iterator[Finding]:
    with suppress(OSError):  # the checks of the secrets and certificates report an unreadable file
        for each in (*unsafe_settings(settings, trusts_loopback=settings.is_single), *exposed_files(settings, path)):
            yield warn("security", each.text, each.remedy)
    try:
        refuse_shared_ca(settings.tls, settings.peer_tls)
    except ConfigError as error:
        yield bad("security", str(error), "correct it: the server would not start")


def _check_addresses(settings: Settings) -> Iterator[Finding]:
    members = {member: str(address) for member, address in settings.members.items()}
    twice = sorted({address for address in members.values() if list(members.values()).count(address) > 1})
    for address in twice:
        yield bad("addresses", f"{address} is the address of several members", "give each member its own address")
    own = settings.members.get(settings.id)
    if own is not None and settings.peer is not None and own.port != settings.peer.port:
        yield warn(
            "addresses",
            f"other members connect to {own}, but this one listens on {settings.peer}",
            "use the same port in `peer` and [members], unless the port is forwarded",
        )


def _check_names(settings: Settings) -> Iterator[Finding]:
    listeners = {
        "peer": settings.listens_to_members,
        "client": settings.client,
        "tls.client": settings.tls.client,
        "http": settings.http,
    }
    addresses = filter(None, [*settings.members.values(), settings.join, *listeners.values()])
    for host, name in {address.host: look_up(address.host) for address in addresses}.items():
        try:
            ips = name.resolve_blocking()
        except OSError as error:
            yield bad("addresses", str(error), "correct the name, DNS or /etc/hosts")
            continue
        for key, address in listeners.items():
            if address is not None and address.host == host and all(is_loopback_alias(host, ip) for ip in ips):
                yield warn(
                    "addresses",
                    f"{host} resolves to the loopback address {ips[0]}, so other machines cannot connect to {address}",
                    f'set {key} = "0.0.0.0:{address.port}", or give {host} its real address in /etc/hosts',
                )


def _check_limits(settings: Settings) -> Iterator[Finding]:
    limit = max_file_descriptors()
    wanted = settings.limits.max_connections
    if limit >= 0 and room_for_clients(limit) < wanted:
        yield warn(
            "limits",
            f"max_connections = {wanted:,}, but a process started from here may open {limit:,} files",
            f"raise it for the server: `ulimit -n {wanted + RESERVED}`, or LimitNOFILE in its systemd unit",
        )
