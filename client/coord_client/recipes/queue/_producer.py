"""The operations that add items to a queue. No I/O."""

from collections.abc import Iterable
from dataclasses import dataclass
from math import ceil
from typing import Final, Generic, TypeVar

from coord_client._operations.base_client import BaseClient
from coord_client._operations.parents import Parent, ensuring
from coord_client._operations.transaction import Create, Extension, Op
from coord_client.recipes._codec import Codec
from coord_protocol.arguments import require_seconds, require_type
from coord_protocol.paths import join, parent_of, split
from coord_protocol.queues import DEAD, CreateDelayedRequest, item_prefix
from coord_protocol.requests import CreateMode, OpCode

V = TypeVar("V")

DEFAULT_PRIORITY: Final = 100  # as in kazoo
LAST_PRIORITY: Final = 999  # three digits, so that names sort in numeric order
MAX_DELAY: Final = 1e9  # seconds: 31 years, which is less than the longest delay of the servers


@dataclass(frozen=True, slots=True)
class Producer(Generic[V]):
    """Builds the operations that add items to `directory`. It is frozen, so the API for threads needs no facade."""

    client: BaseClient
    directory: str
    codec: Codec[V]

    def operations(self, values: Iterable[V], priority: int, delay: float) -> list[Op | Extension]:
        """Return the operations that create the missing parents and an item for each value; none without values."""
        path = parent_of(self.directory)
        if split(self.directory)[1] == DEAD:  # its own sequence numbers would repeat the names of items
            raise ValueError(f"{self.directory}: only failed items become dead letters; put the value into {path}")
        require_type("priority", priority, int)
        if not 0 <= priority <= LAST_PRIORITY:
            raise ValueError(f"{path}: the priority must be a number from 0 to {LAST_PRIORITY}, not {priority}")
        prefix, delay_ms = join(self.directory, item_prefix(priority)), milliseconds(path, delay=delay)
        creates = [self._creation(prefix, self.codec.encode(path, value), delay_ms) for value in values]
        return [*ensuring(self.client, Parent(self.directory, mode=CreateMode.PERSISTENT)), *creates] if creates else []

    def _creation(self, prefix: str, data: bytes, delay_ms: int) -> Op | Extension:
        if not delay_ms:
            return Create(prefix, data, sequence=True)
        acl = self.client.default_acl
        return Extension(prefix, OpCode.CREATE_DELAYED, lambda full: CreateDelayedRequest(full, data, acl, delay_ms))


def milliseconds(path: str, **argument: float) -> int:
    """Check an argument in seconds, and return it in milliseconds."""
    require_seconds(**argument)
    [(name, seconds)] = argument.items()
    if not 0 <= seconds <= MAX_DELAY:
        raise ValueError(f"{path}: {name} must be a number of seconds from 0 to {MAX_DELAY:g}, not {seconds}")
    return ceil(seconds * 1000)
