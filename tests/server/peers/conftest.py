"""Fixtures for the tests of links."""

import logging
from collections.abc import Iterator

import pytest

from coord.server.configuration.settings import PeerTls, Settings
from coord.server.security.peer_credentials import credentials_of
from coord.server.security.tls import StartTls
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
    expires in `days`. The member trusts the CA `trusted`."""
    authorities = {name: Authority(tmp_path_factory.mktemp(name)) for name in ("ours", "another")}

    def make(issuer: str = "ours", trusted: str = "ours", days: int = 365) -> StartTls | None:
        papers = authorities[issuer].issue("member.example", days=days)
        return credentials_of(Settings(peer_tls=PeerTls(authorities[trusted].pem, papers.cert, papers.key))).value

    return make
