"""Fixtures for the tests of `coord top`."""

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from kazoo.security import make_digest_acl_credential

import coord


@pytest.fixture
def remote_address(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Address of a server whose operator socket cannot be reached, as if it were on another machine."""
    too_long = tmp_path / ("x" * 100)  # too long for the path of a Unix socket
    too_long.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(too_long))
    with coord.embedded(super_digest=make_digest_acl_credential("super", "secret")) as server:
        yield server.address
