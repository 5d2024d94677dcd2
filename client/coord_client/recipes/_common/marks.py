"""Names and data that recipes write into their znodes, and by which `coord.admin` recognizes the recipes."""

from typing import Final

# The first hex digits of a contender's unique name. The name stays valid in all layouts, and keeps 90 random bits.
ELECTION_MARK: Final = "e1ec7104"
PARTITION_MARK: Final = "9a471710"
JOB_MARK: Final = "0ce9e410"

CLOCK_DATA: Final = b"once_per"
"""Data of the znode `clock` of a periodic job."""
