"""Checks of `coord doctor` for the certificates of running servers, and for those of the command itself."""

import time
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from coord.cli.servers.doctor.findings import Finding, bad, ok, warn
from coord.core.status import CertificateStatus, ServerStatus
from coord.server.security.validity import (
    HOW_TO_RENEW,
    describe,
    is_valid,
    needs_attention,
    read_validity,
    remedy_for,
)


def check_served_certificates(statuses: Iterable[ServerStatus]) -> Iterator[Finding]:
    """Check the certificates that running servers use, by the clock of each server."""
    for status in statuses:
        for certificate in status.certificates:
            check = f"{certificate.setting} of member {status.member}"
            yield _evaluate_validity(check, certificate, status.wall_ms / 1000)


def check_own_certificates(environment: Mapping[str, str]) -> Iterator[Finding]:
    """Check the TLS files of this command.

    `environment` is `ClusterOptions.environment`, which names the files in use, whether they come from options,
    variables or a profile.
    """
    now = time.time()
    for option, variable in [("--tls-cert", "COORD_TLS_CERT"), ("--tls-ca", "COORD_TLS_CA")]:
        path = Path(environment.get(variable, ""))
        if not path.is_file():  # not given, or a pipe, which can be read only once
            continue
        validity = read_validity(option, path)
        if validity is None:
            continue
        if needs_attention(validity, now):
            # Only a warning: if a server refuses the certificate, the check of that server fails.
            if now < validity.not_before_s:
                remedy = "check this machine's clock"
            elif option == "--tls-ca":  # `coord renew` does not renew a CA
                remedy = f"renew it in {path}"
            else:
                remedy = f"renew it in {path} ({HOW_TO_RENEW})"
            yield warn(option, describe(validity, now), remedy)
        else:
            yield ok(option, describe(validity, now))


def _evaluate_validity(check: str, validity: CertificateStatus, now: float) -> Finding:
    """Evaluate the certificates of one file at the time `now`, in seconds since 1970."""
    message = describe(validity, now)
    if not needs_attention(validity, now):
        return ok(check, message)

    remedy = remedy_for(validity, now)
    if is_valid(validity, now):
        return warn(check, message, remedy)
    return bad(check, message, remedy)
