"""Checks of `coord doctor` for the certificates of a server, and for those with which the command itself connects."""

import ssl
import time
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from coord.cli.servers.doctor.findings import Finding, Verdict, bad, ok, warn
from coord.core.status import CertificateStatus, ServerStatus
from coord.server.configuration.settings import ConfigError, PeerTls, TlsSettings
from coord.server.security.certificates import context_of, shake_hands, trusting
from coord.server.security.validity import (
    describe,
    is_valid,
    needs_attention,
    read_validities,
    read_validity,
    remedy_for,
)


def check_certificates(settings: TlsSettings | PeerTls, table: str) -> Iterator[Finding]:
    """Check the certificates in one table of the configuration file. `table` is "tls" or "peer_tls"."""
    if settings.cert is None:
        return
    try:
        server = context_of(settings, table)
        validities = read_validities(settings, table)
    except ConfigError as error:
        yield bad(table, str(error), "correct it: the server would not start")
        return
    findings = [_evaluate_validity(each.setting, each, time.time()) for each in validities]
    yield from findings
    if all(finding.verdict is not Verdict.BAD for finding in findings):
        yield from _check_handshakes(settings, table, server)


def check_served_certificates(statuses: Iterable[ServerStatus]) -> Iterator[Finding]:
    """Check the certificates that running servers use, by the clock of each server."""
    for status in statuses:
        for each in status.certificates:
            yield _evaluate_validity(f"{each.setting} of member {status.member}", each, status.wall_ms / 1000)


def check_own_certificates(environment: Mapping[str, str]) -> Iterator[Finding]:
    """Check the TLS files of this command. `environment` is `ClusterOptions.environment`, which has the chosen files,
    whether they come from options, variables or a profile."""
    now = time.time()
    for option, variable in ("--tls-cert", "COORD_TLS_CERT"), ("--tls-ca", "COORD_TLS_CA"):
        path = Path(environment.get(variable, ""))
        validity = read_validity(option, path) if path.is_file() else None  # a pipe can be read only once
        if validity is None:
            continue
        if needs_attention(validity, now):
            # Only a warning: if a server refuses the certificate, the check of that server fails.
            remedy = "check this machine's clock" if now < validity.not_before_s else f"renew it in {path}"
            yield warn(option, describe(validity, now), remedy)
        else:
            yield ok(option, describe(validity, now))


def _evaluate_validity(check: str, validity: CertificateStatus, now: float) -> Finding:
    """Judge the certificates of one file at the time `now`, in seconds since 1970."""
    if not needs_attention(validity, now):
        return ok(check, describe(validity, now))
    return (warn if is_valid(validity, now) else bad)(check, describe(validity, now), remedy_for(validity, now))


def _check_handshakes(settings: TlsSettings | PeerTls, table: str, server: ssl.SSLContext) -> Iterator[Finding]:
    """Make a TLS handshake in memory: with another member, or with a client that trusts only the server's file."""
    if isinstance(settings, PeerTls):
        try:
            shake_hands(context_of(settings, table, ssl.PROTOCOL_TLS_CLIENT), server).do_handshake()
        except ssl.SSLError as error:
            remedy = "use a certificate of that CA, with both serverAuth and clientAuth if it has an extendedKeyUsage"
            yield bad(table, f"{settings.cert}: members that trust {settings.ca} refuse it: {error}", remedy)
        return
    assert settings.cert is not None, "a table without a certificate is not checked"
    try:
        shake_hands(trusting("tls.cert", settings.cert), server)
    except ssl.SSLError as error:
        remedy = "use a certificate with serverAuth, if it has an extendedKeyUsage"
        yield bad(table, f"{settings.cert}: clients refuse it: {error}", remedy)
