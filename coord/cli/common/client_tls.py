"""The TLS context of a command, from `--tls-ca`, `--tls-cert` and `--tls-key`."""

import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from coord.cli.common.exit_codes import ExitCode, Failure


def client_context(ca: Path | None, cert: Path | None, key: Path | None) -> ssl.SSLContext | None:
    """Return a TLS context that verifies the servers' certificates and names, or None if no file is given.

    Raises `Failure` if a file cannot be used.
    """
    if cert is None and key is not None:
        raise Failure(f"--tls-key {key}: its certificate is missing; give --tls-cert", ExitCode.USAGE)
    if ca is None and cert is None:
        return None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # trust each certificate in the file, as the server does
    if ca is None:
        context.load_default_certs()
    else:
        with _reading("--tls-ca", ca, "certificates in PEM"):
            context.load_verify_locations(ca)
    if cert is not None:
        # Loaded without its key, so that an error names the right file.
        with _reading("--tls-cert", cert, "a certificate in PEM"):
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cert)
        with _reading("--tls-key", key, f"the private key of {cert} in PEM, without a password"):
            context.load_cert_chain(cert, key, password="")
    return context


@contextmanager
def _reading(option: str, file: Path | None, expected: str) -> Iterator[None]:
    """Turn an error in reading the file of `option` into a `Failure` that says what the file should contain."""
    try:
        yield
    except OSError as error:
        cause = "" if isinstance(error, ssl.SSLError) else f"{error.strerror}; "
        raise Failure(f"{option} {file or 'is missing'}: {cause}expected {expected}", ExitCode.USAGE) from None
