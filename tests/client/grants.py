"""Each kind of grant that has a block. The queue `/queue` needs an item."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Any

from coord_client import Client

GRANTS: list[Callable[[Client], AbstractAsyncContextManager[Any]]] = [
    lambda client: client.lock("/lock"),
    lambda client: client.election("/election"),
    lambda client: client.lock("/files", shared=True),
    lambda client: client.lock("/permits", permits=2),
    lambda client: client.once_per("/job", 60),
    lambda client: client.queue("/queue").take(),
    lambda client: client.lease(ttl=10),
]
