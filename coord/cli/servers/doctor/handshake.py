"""Checks of `coord doctor` that find out why an address gives no status: the network, a wrong port, or TLS."""

import socket
import ssl
from typing import Final

from coord.admin.four_letter_words import open_socket
from coord.cli.servers.doctor.findings import Finding, bad
from coord.server.monitoring.statistics import NOT_SERVING
from coord.server.peers.handshake import REFUSAL_MAGIC
from coord.server.security.validity import HOW_TO_RENEW
from coord_client.renewal import TlsContext
from coord_protocol.address import Address

# OpenSSL's X509_V_ERR_… codes.
OUT_OF_DATE: Final = (9, 10)
WRONG_PURPOSE: Final = 26
WRONG_NAME: Final = (62, 64)

QUESTION: Final = b"srvr\r\n\r\n"
"""Bytes that each kind of port answers: as a four-letter word, an invalid hello, or an invalid HTTP request."""

CLIENT_PORT_ANSWERS: Final = (b"Zookeeper version", b"srvr is not executed", NOT_SERVING.encode())
TLS_ALERT: Final = b"\x15\x03"
USE_CLIENT_PORT: Final = "give --servers the address for clients: the server's setting `client`, by default port 2181"


def diagnose_connection(address: Address, tls: TlsContext | None, timeout: float) -> Finding:
    """Return a finding that says why a server gives no status. The call blocks, so run it in a thread."""
    check = f"server {address}"
    try:
        open_socket(address, timeout, None).close()
    except OSError as error:
        return bad(check, f"it does not accept connections: {error}", _remedy_for_connection(error))

    # Try plain text first. If the answer could come from a client port, TLS may be the problem.
    answer = _read_first_answer(address, None, timeout)
    if answer is not None and _may_be_client_port(answer):
        tls_finding = _check_tls(address, tls, timeout, speaks_plain_text=answer.startswith(CLIENT_PORT_ANSWERS))
        if tls_finding is not None:
            return tls_finding
        if tls is not None:
            answer = _read_first_answer(address, tls, timeout)

    message, remedy = _evaluate_answer(answer, timeout)
    return bad(check, message, remedy)


def _may_be_client_port(answer: bytes) -> bool:
    """Return whether a client port could have given this answer to plain text. A TLS port may just disconnect."""
    return answer == b"" or answer.startswith((TLS_ALERT, *CLIENT_PORT_ANSWERS))


def _remedy_for_connection(error: OSError) -> str:
    if isinstance(error, socket.gaierror):
        return "correct the host's name, or check DNS and /etc/hosts on this machine"
    if isinstance(error, ConnectionRefusedError):
        return "start the server; if it runs, compare this address with its setting `client`, by default 127.0.0.1:2181"
    return "check that its machine runs, and that no firewall blocks the port"


def _evaluate_answer(answer: bytes | None, timeout: float) -> tuple[str, str]:
    """Return the message and the remedy for a port's answer to `QUESTION`. `answer` is None after a timeout."""
    if answer is None:
        remedy = "if this is a client port, see whether the server's process is stopped, or waits for its disk"
        return f"it accepts connections, but gives no answer in {timeout:g} s", remedy
    if not answer:
        remedy = "if this is a client port, see the server's log: it may be starting, or at a limit of connections"
        return "it closes each connection without an answer", remedy
    if answer.startswith(NOT_SERVING.encode()):
        return "it serves no requests: it is a ZooKeeper without a quorum, or it is starting", "start a majority"
    if answer.startswith(CLIENT_PORT_ANSWERS):
        return "this is a client port, but the server gives no status", "ask again, and see the server's log"
    if answer.startswith(REFUSAL_MAGIC):
        return "this is a peer port, which is only for other members", USE_CLIENT_PORT
    if answer.startswith((b"HTTP/", b"<")):  # some servers answer an invalid request with a page that has no headers
        return "this is an HTTP port, such as the one for metrics and health probes", USE_CLIENT_PORT
    return f"another service listens at this port: it answers {answer[:40]!r}", USE_CLIENT_PORT


def _check_tls(address: Address, tls: TlsContext | None, timeout: float, *, speaks_plain_text: bool) -> Finding | None:
    """Return a finding that names the TLS setting that prevents a connection, or None if TLS is not the cause."""
    check = f"tls {address}"
    # If the user gave no TLS options, a context that trusts no CA shows whether the server presents a certificate.
    context = tls or ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    error = _try_handshake(address, context, timeout)
    if error is None or isinstance(error, TimeoutError):
        return None

    if tls is None:
        if isinstance(error, ssl.SSLCertVerificationError) and not speaks_plain_text:
            return bad(check, "the server accepts only TLS", "give the CA of its certificate with --tls-ca")
        return None

    if isinstance(error, ssl.SSLCertVerificationError):
        remedy = _remedy_for_server_certificate(address, error)
        return bad(check, f"the server's certificate is refused: {error.verify_message}", remedy)
    if isinstance(error, ssl.SSLError) and "_ALERT_" in (error.reason or ""):
        _, _, alert_name = error.reason.partition("_ALERT_")  # such as TLSV13_ALERT_CERTIFICATE_REQUIRED
        alert = alert_name.lower().replace("_", " ")
        return bad(check, f"the server refuses this client: {alert}", _remedy_for_alert(alert))
    if speaks_plain_text:
        remedy = "set tls.cert and tls.key on the server, name its TLS port, or remove --tls-ca and --tls-cert"
        return bad(check, "the server speaks only plain text at this port", remedy)
    return None


def _remedy_for_alert(alert: str) -> str:
    if alert in ("certificate required", "handshake failure"):
        return "give --tls-cert and --tls-key: a valid client certificate of the CA in the server's tls.ca"
    if alert == "certificate expired":
        return f"renew the certificate in --tls-cert ({HOW_TO_RENEW})"
    if alert == "protocol version":
        return "enable TLS 1.2 or newer on the server"
    return "give --tls-cert another certificate: a valid client certificate of the CA in the server's tls.ca"


def _remedy_for_server_certificate(address: Address, error: ssl.SSLCertVerificationError) -> str:
    if error.verify_code in WRONG_NAME:
        return f"use a name of the certificate in --servers and advertise_client, or add {address.host} to tls.cert"
    if error.verify_code in OUT_OF_DATE:
        return f"renew the server's tls.cert ({HOW_TO_RENEW}) or its CA, or correct the clock of this machine"
    if error.verify_code == WRONG_PURPOSE:
        return "issue the server's tls.cert with the extended key usage serverAuth"
    return "name the CA that signed it with --tls-ca"


def _try_handshake(address: Address, tls: TlsContext, timeout: float) -> OSError | None:
    """Connect with TLS, and return the error, if any. A server that accepts the client causes a `TimeoutError`."""
    try:
        with open_socket(address, timeout, tls) as connection:
            # In TLS 1.3, a server refuses a client's certificate only after the client's handshake has ended, so the
            # alert must be read. Do not write first: the server could answer with a reset, which hides the alert.
            connection.recv(1)
    except OSError as error:
        return error
    return None


def _read_first_answer(address: Address, tls: TlsContext | None, timeout: float) -> bytes | None:
    """Return the first bytes of the answer to `QUESTION`: b"" if the connection ends, and None after the timeout."""
    try:
        with open_socket(address, timeout, tls) as connection:
            connection.sendall(QUESTION)
            return connection.recv(1024)
    except TimeoutError:
        return None
    except OSError:
        return b""
