"""Checks of `coord doctor` that find the TLS setting, of the command or of a server, that prevents a connection."""

import ssl
from typing import Final

from coord.cli.servers.doctor.findings import Finding, bad
from coord_client.four_letter_words import ask, open_socket
from coord_client.renewal import Tls
from coord_protocol.address import Address

# OpenSSL's X509_V_ERR_… codes.
OUT_OF_DATE: Final = (9, 10)
WRONG_PURPOSE: Final = 26
WRONG_NAME: Final = (62, 64)


def check_handshake(address: Address, tls: "Tls | None", timeout: float) -> Finding | None:
    """Find out whether a TLS setting is the reason why a server does not answer.

    Returns a finding that names the setting, or None if TLS is not the cause. The call blocks, so run it in a thread.
    """
    check = f"tls {address}"
    # If the user gave no TLS options, a context that trusts no CA shows whether the server presents a certificate.
    error = _handshake_error(address, tls or ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), timeout)
    if error is None or isinstance(error, TimeoutError):
        return None
    if tls is None:
        if isinstance(error, ssl.SSLCertVerificationError) and not _answers_plain_text(address, timeout):
            return bad(check, "the server accepts only TLS", "give the CA of its certificate with --tls-ca")
        return None
    if isinstance(error, ssl.SSLCertVerificationError):
        return bad(check, f"the server's certificate is refused: {error.verify_message}", _remedy(address, error))
    if isinstance(error, ssl.SSLError) and "_ALERT_" in (error.reason or ""):
        alert = error.reason.partition("_ALERT_")[2].lower().replace("_", " ")
        remedy = "give --tls-cert and --tls-key: a valid client certificate of the CA in the server's tls.ca"
        if alert == "certificate expired":
            remedy = "renew the certificate in --tls-cert"
        elif alert == "protocol version":
            remedy = "enable TLS 1.2 or newer on the server"
        return bad(check, f"the server refuses this client: {alert}", remedy)
    if _answers_plain_text(address, timeout):
        remedy = "set tls.cert and tls.key on the server, name its TLS port, or remove --tls-ca and --tls-cert"
        return bad(check, "the server speaks only plain text at this port", remedy)
    return None


def _remedy(address: Address, error: ssl.SSLCertVerificationError) -> str:
    if error.verify_code in WRONG_NAME:
        return f"use a name of the certificate in --servers and advertise_client, or add {address.host} to tls.cert"
    if error.verify_code in OUT_OF_DATE:
        return "renew the server's tls.cert or its CA, or correct the clock of this machine"
    if error.verify_code == WRONG_PURPOSE:
        return "issue the server's tls.cert with the extended key usage serverAuth"
    return "give the CA that signed it with --tls-ca"


def _handshake_error(address: Address, tls: Tls, timeout: float) -> OSError | None:
    try:
        with open_socket(address, timeout, tls) as connection:
            # In TLS 1.3, a server refuses a client's certificate only after the client's handshake has ended, so the
            # alert must be read. Do not write first: the server could answer with a reset, which hides the alert.
            connection.recv(1)
    except OSError as error:
        return error
    return None


def _answers_plain_text(address: Address, timeout: float) -> bool:
    try:
        return ask(str(address), "srvr", timeout)[:1].isalpha()  # a TLS alert begins with a control character
    except OSError:
        return False
