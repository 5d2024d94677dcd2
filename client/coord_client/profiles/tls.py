"""The TLS context for the options `tls_ca`, `tls_cert` and `tls_key`."""

import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from coord_protocol.errors import LocalProtocolError


def client_context(
    ca: Path | None, cert: Path | None, key: Path | None, *, spell: Callable[[str], str] = str
) -> ssl.SSLContext | None:
    """Return a TLS context that verifies the servers' certificates and names, or None if no file is given.

    Raises `LocalProtocolError` if a file cannot be used. `spell` converts an option's key to its name in messages.
    """
    if cert is None and key is not None:
        raise LocalProtocolError(f"{spell('tls_key')} {key}: its certificate is missing; give {spell('tls_cert')}")
    if ca is None and cert is None:
        return None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # trust each certificate in the file, as the server does
    if ca is None:
        context.load_default_certs()
    else:
        with _reading(spell("tls_ca"), ca, "certificates in PEM"):
            context.load_verify_locations(ca)
    if cert is not None:
        # Loaded without its key, so that an error names the right file.
        with _reading(spell("tls_cert"), cert, "a certificate in PEM"):
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cert)
        with _reading(spell("tls_key"), key, f"the private key of {cert} in PEM, without a password"):
            context.load_cert_chain(cert, key, password="")
    return context


@contextmanager
def _reading(option: str, file: Path | None, expected: str) -> Iterator[None]:
    """Turn an error in reading the file of `option` into an error that says what the file should contain."""
    try:
        yield
    except OSError as error:
        cause = "" if isinstance(error, ssl.SSLError) else f"{error.strerror}; "
        raise LocalProtocolError(f"{option} {file or 'is missing'}: {cause}expected {expected}") from None
