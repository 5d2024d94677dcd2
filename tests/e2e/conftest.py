"""Fixtures of the tests of whole applications."""

from collections.abc import Iterator

import pytest

from tests.redis_server import running_redis


@pytest.fixture
def celery_broker(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """URL of a new Redis, which Celery uses. With a directory as its broker, a worker may read half of a message."""
    with running_redis() as url:
        monkeypatch.setenv("CELERY_BROKER_URL", url)
        yield url
