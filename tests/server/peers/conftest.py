"""Fixtures for the tests of links."""

import logging
from collections.abc import Callable, Iterator

import pytest

from coord.server.configuration.settings import PeerTls, Settings
from coord.server.peers.credentials import Credentials
from coord.server.security.peer_credentials import credentials_of
from tests.certificates import Authority
from tests.server.peers.members import Journal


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
def certified(tmp_path_factory: pytest.TempPathFactory) -> Callable[..., Credentials]:
    """Return a function that makes credentials with a certificate of the CA with the given name."""
    authorities = {name: Authority(tmp_path_factory.mktemp(name)) for name in ("ours", "another")}

    def make(name: str = "ours", *, is_required: bool = True, secret: str = "") -> Credentials:
        authority = authorities[name]
        papers = authority.issue("member.example")
        tls = PeerTls(authority.pem, papers.cert, papers.key)
        return credentials_of(Settings(peer_tls=tls, peer_auth_required=is_required, peer_secret=secret)).value

    return make
