"""A kazoo client that reconnects to a cluster for as long as a test runs."""

import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from kazoo.client import KazooClient
from kazoo.handlers.threading import KazooTimeoutError
from kazoo.retry import KazooRetry

from coord import Cluster
from coord.testing.local.cluster import LocalCluster
from tests.e2e.clusters import TEST_TIMEOUT

SESSION_TIMEOUT = 6.0


@contextmanager
def client_of(cluster: Cluster | LocalCluster) -> Iterator[KazooClient]:
    client = KazooClient(
        cluster.servers,
        timeout=SESSION_TIMEOUT,
        connection_retry=KazooRetry(max_tries=-1, delay=0.05, max_delay=0.5),
        command_retry=KazooRetry(max_tries=-1, delay=0.05, max_delay=0.5),
        randomize_hosts=True,
    )
    end = time.monotonic() + TEST_TIMEOUT
    while not client.connected:
        # `start` may raise although the client was connected, if the server was killed just then.
        with suppress(KazooTimeoutError):
            client.start(timeout=TEST_TIMEOUT)
        assert time.monotonic() < end
    try:
        yield client
    finally:
        client.stop()
        client.close()
