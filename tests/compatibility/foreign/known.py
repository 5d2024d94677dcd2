"""Known differences with their reasons. Any other difference is a failure."""

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True)
class Known:
    """A line of a scenario that differs between ZooKeeper and coord."""

    reason: str
    scenario: str
    zookeeper: str
    coord: str


KNOWN: Final = (
    Known(
        "what coord has beyond ZooKeeper is at /zookeeper/ext",
        "zkcli/znodes",
        "[config, quota]",
        "[config, ext, quota]",
    ),
)
