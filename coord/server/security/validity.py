"""The period in which the certificates of a PEM file are valid, and its description for the log and for `coord doctor`.

A server's expired certificate breaks no open connection, so without a warning, the operator learns of it at the next
restart.
"""

import base64
import re
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from coord.core.status import CertificateStatus
from coord.server.configuration.settings import ConfigError, PeerTls, TlsSettings
from coord.server.security.distinguished_names import read_issuer, read_period, read_public_key, read_subject
from coord_protocol.text_files import read_bytes

DAY: Final = 86_400
TIME_TO_RENEW: Final = 14 * DAY  # automatic renewal happens weeks before expiry, so with 14 days left it has failed
REMINDER_INTERVAL: Final = DAY  # seconds between two log lines about the same problem of a certificate
CLIENT: Final = "client"  # `CertificateStatus.setting` of a certificate that a client has presented
HOW_TO_RENEW: Final = "with `coord renew`, if coord created it"

_PEM_CERTIFICATE: Final = re.compile(
    rb"^(?:\xef\xbb\xbf)?-----BEGIN (?:TRUSTED |X509 )?CERTIFICATE-----([^-]*)-----END", re.MULTILINE
)
"""Matches a certificate, also after the byte order mark of UTF-8, which OpenSSL skips."""


def read_validities(settings: TlsSettings | PeerTls, table: str) -> tuple[CertificateStatus, ...]:
    """Return the validity of the files `cert` and `ca` of `table`, which is "tls" or "peer_tls". Raises
    `ConfigError`."""
    files = {f"{table}.cert": settings.cert, f"{table}.ca": settings.ca}
    found = [read_validity(setting, path) for setting, path in files.items() if path is not None]
    return tuple(validity for validity in found if validity is not None)


def read_certificates(setting: str, path: Path) -> list[bytes]:
    """Return a PEM file's certificates in DER format, without those that coord cannot parse. Raises `ConfigError`."""
    try:
        text = read_bytes(path)
    except OSError as error:
        raise ConfigError(f"{setting} = {str(path)!r}: {error.strerror}; give a readable file") from error
    certificates = []
    for block in _PEM_CERTIFICATE.findall(text):
        with suppress(ValueError):  # OpenSSL decides whether the file is usable, and accepts more than DER
            encoded = base64.b64decode(block)
            for parse in read_period, read_subject, read_issuer, read_public_key:
                parse(encoded)  # fails here rather than in a caller
            certificates.append(encoded)
    return certificates


def read_validity(setting: str, path: Path) -> CertificateStatus | None:
    """Return the period in which all certificates of a file are valid; None without certificates. Raises
    `ConfigError`."""
    certificates = [(*read_period(der), read_subject(der)) for der in read_certificates(setting, path)]
    if not certificates:
        return None
    end, subject = min((end, subject) for _, end, subject in certificates)
    latest_start = max(start for start, _, _ in certificates)
    return CertificateStatus(setting=setting, subject=subject, not_before_s=latest_start, not_after_s=end)


def is_valid(validity: CertificateStatus, now: float) -> bool:
    """Return whether all certificates of a file are valid at `now`, in seconds since 1970."""
    return validity.not_before_s <= now <= validity.not_after_s


def needs_attention(validity: CertificateStatus, now: float) -> bool:
    """Return whether a certificate of a file is invalid, or expires soon."""
    return not is_valid(validity, now) or validity.not_after_s - now < TIME_TO_RENEW


def describe(validity: CertificateStatus, now: float) -> str:
    """Say when a file's certificates expire, or why they are invalid."""
    if now < validity.not_before_s:
        return f"a certificate is not valid before {_format_date(validity.not_before_s)}"
    name = f"the certificate {validity.subject!r}"
    end = _format_date(validity.not_after_s)
    days = (validity.not_after_s - now) / DAY
    if days < 0:
        return f"{name} expired at {end}"
    verb = "expires in" if needs_attention(validity, now) else "is valid for"
    decimals = 0 if days >= 2 else 1
    return f"{name} {verb} {days:.{decimals}f} days ({end})"


def remedy_for(validity: CertificateStatus, now: float) -> str:
    """Say what to do about a file that `needs_attention`."""
    if now < validity.not_before_s:
        return "check the clocks of the server and of the CA"
    if validity.setting == CLIENT:
        return f"renew that client's certificate ({HOW_TO_RENEW}); it takes effect when the client reconnects"
    if validity.setting.endswith(".ca"):
        return "renew that CA, or remove it from the file if it is no longer used; a running server reloads the file"
    return f"renew it ({HOW_TO_RENEW}); a running server reloads the file"


def _format_date(seconds: int) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M:%S} UTC"
