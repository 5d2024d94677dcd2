"""The annotation that marks a constant as a limit of the server.

    MAX_PAGE_ITEMS: Final[Annotated[int, Limit(smallest=1)]] = 1000

The simulator gives such constants small random values, so that a few requests reach the code that otherwise runs only
under overload. For that reason, read a limit each time that you need it, and do not compute other constants from it
unless they are limits too. The annotation has no effect on a real server.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Limit:
    """The ways in which the simulator may lower a limit."""

    is_scaled: bool = False
    """Whether the limit is divided by the same number as all other scaled limits. These limits depend on each other.
    For example, a message between members must have room for several requests of the maximum length."""

    smallest: int | None = None
    """Lowest value with which the simulated clients can still proceed, whatever the other limits are; None if the limit
    is only scaled."""
