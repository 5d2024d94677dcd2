"""Fixtures for the tests of links."""

import logging
import ssl
from collections.abc import Iterator

import pytest

from coord.server.configuration.settings import PeerTls
from coord.server.security.certificates import create_context
from coord.server.security.tls import StartTls, TlsConnection
from tests.certificates import Authority
from tests.server.peers.members import Certified, Journal


@pytest.fixture
def journal() -> Iterator[Journal]:
    logger = logging.getLogger("coord.transport")
    handler, level = Journal(), logger.level
    logger.addHandler(handler)
    logger.setLevel(logging.INFO)
    yield handler
    logger.removeHandler(handler)
    logger.setLevel(level)


@pytest.fixture(scope="module")
def certified(tmp_path_factory: pytest.TempPathFactory) -> Certified:
    """Return a function that makes a member's credentials: a certificate that the CA `issuer` has signed, and that
    expires in `days`. The member trusts the CA `trusted`. No server would start with some of these files, but a
    certificate can expire later, and an attacker runs no check."""
    authorities = {name: Authority(tmp_path_factory.mktemp(name)) for name in ("ours", "another")}

    def build_start_tls(issuer: str = "ours", trusted: str = "ours", days: int = 365) -> StartTls | None:
        cert_files = authorities[issuer].issue("member.example", days=days)
        files = PeerTls(authorities[trusted].pem, cert_files.cert, cert_files.key)
        contexts = {
            True: create_context(files, "peer_tls"),
            False: create_context(files, "peer_tls", ssl.PROTOCOL_TLS_CLIENT),
        }
        return lambda is_acceptor: TlsConnection(contexts[is_acceptor], is_server=is_acceptor)

    return build_start_tls
