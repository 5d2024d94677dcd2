"""Checks of a server's configuration file by `coord doctor`."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from coord.cli.servers.doctor.certificates import check_certificates
from coord.cli.servers.doctor.findings import Finding, bad, ok, warn
from coord.platform.descriptors import RESERVED, max_file_descriptors, room_for_clients
from coord.server.configuration.loading import load_settings
from coord.server.configuration.settings import ConfigError, Settings
from coord.server.configuration.zookeeper.translation import is_zoo_cfg, translate_file
from coord_protocol.names import is_loopback_alias, look_up

BUSY_STALL: Final = 0.3  # seconds for which a busy machine or a garbage collection can stop a healthy leader


def check_configuration(path: Path) -> tuple[list[Finding], Settings | None]:
    """Check a configuration file. Return the findings, and the settings or None if they are invalid."""
    try:
        if is_zoo_cfg(path):
            settings = load_settings(None, translate_file(os.environ, path, {}).settings)
        else:
            settings = load_settings(path, {})
    except ConfigError as error:
        remedy = f"correct {path}"
        return [bad("configuration", line, remedy) for line in str(error).splitlines()], None
    findings = [ok("configuration", f"{path}: all keys are known, and fit together")]
    if settings.join is None:
        findings += [check_voters(len(settings.voters))]
    findings += [
        *_check_timing(settings),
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
        return warn("voters", "only one: the cluster is down when it is", "run three, on three machines")
    if count % 2 == 0:
        return warn(
            "voters",
            f"{count} survive the loss of {survived}, like {count - 1}, but each write waits for one more",
            f"run {count - 1} or {count + 1}",
        )
    return ok("voters", f"{count} survive the loss of {survived}")


def _check_timing(settings: Settings) -> Iterator[Finding]:
    timing = settings.timing
    is_consistent = True
    if timing.election < BUSY_STALL and len(settings.voters) > 1:
        is_consistent = False
        yield warn(
            "timing",
            f"election = {timing.election:g} s: a busy machine can stall for as long, and the leader loses leadership",
            f"{BUSY_STALL:g} s or more",
        )
    # A client disconnects from a server that has been silent for 2/3 of the session timeout. An election takes up to
    # two election timeouts.
    if timing.min_session * 2 / 3 < 2 * timing.election:
        is_consistent = False
        yield warn(
            "timing",
            f"min_session = {timing.min_session:g} s: such clients lose their connection in every election "
            f"(election = {timing.election:g} s)",
            f"min_session of {3 * timing.election:g} s or more",
        )
    if timing.tick * 10 > timing.min_session:
        is_consistent = False
        yield warn(
            "timing",
            f"tick = {timing.tick:g} s: confirmations of sessions of {timing.min_session:g} s come late",
            f"tick of {timing.min_session / 10:g} s or less",
        )
    if is_consistent:
        yield ok("timing", "heartbeat, election, tick and sessions are in proportion")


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
            "the same port in `peer` and [members], unless something forwards it",
        )


def _check_names(settings: Settings) -> Iterator[Finding]:
    listeners = {
        "peer": settings.listens_to_members,
        "client": settings.client,
        "tls.client": settings.tls.client,
        "admin": settings.admin,
        "metrics": settings.metrics,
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
