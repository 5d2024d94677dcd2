"""Health check of the container image: exit with 0 if the server is alive.

The check does not require a quorum. Docker Swarm publishes the name of a container only when the container is healthy.
If health required a quorum, the members of a new cluster would never find each other.

The check reads the server's addresses from the environment and from the configuration file given as its argument. It
probes the HTTP port, which answers even when the client port is at its connection limit, and uses the client port only
if the server has no HTTP port. It sends nothing that the server would refuse, because each refusal is logged as a
warning.
"""

import os
import ssl
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

import tomli

from coord.platform.sockets import is_wildcard
from coord.server.configuration.environment import settings_in
from coord.server.configuration.settings import DEFAULT_CLIENT_ADDRESS
from coord_protocol.address import Address
from coord_protocol.dns import SHORT_LOOKUP_TIMEOUT, connect_blocking
from coord_protocol.text_files import read_toml

TIMEOUT: Final = 4.0  # seconds to connect, and again to answer; together less than the timeout in the Dockerfile
READ_BYTES: Final = 64 * 1024  # more than any answer, because unread data would reset the connection


def make_tls_hello() -> bytes:
    """Return the first message of a TLS handshake. A server answers it before it needs the client's certificate."""
    output = ssl.MemoryBIO()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False  # the handshake is never finished
    connection = context.wrap_bio(ssl.MemoryBIO(), output)
    with suppress(ssl.SSLWantReadError):
        connection.do_handshake()
    return output.read()


def probe(address: Address, request: bytes) -> None:
    """Send a request, and wait for the start of its answer. Raises `OSError` if no answer arrives."""
    host = "127.0.0.1" if is_wildcard(address.host) else address.host
    with connect_blocking(Address(host, address.port), TIMEOUT, SHORT_LOOKUP_TIMEOUT) as sock:
        sock.sendall(request)
        if not sock.recv(READ_BYTES):
            raise ConnectionError("the connection was closed")


def main(file: Path) -> None:
    file_settings = read_toml(file, tomli.loads) if file.exists() else {}
    defaults = {"client": str(DEFAULT_CLIENT_ADDRESS)}
    settings = defaults | file_settings | settings_in(os.environ)
    # The environment yields dotted keys, whereas the file has nested tables.
    file_requires_tls = file_settings.get("tls", {}).get("required")
    requires_tls = settings.get("tls.required", file_requires_tls)

    # Only the server's main loop answers these requests.
    if "http" in settings:
        key = "http"
        request = b"GET /health/live HTTP/1.0\r\n\r\n"
    else:
        key = "client"
        request = make_tls_hello() if requires_tls else b"srvr"

    try:
        probe(Address.parse(settings[key]), request)
    except OSError as error:
        sys.exit(f"no answer from {settings[key]}: {error}; if the server has another address, set COORD_{key.upper()}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
