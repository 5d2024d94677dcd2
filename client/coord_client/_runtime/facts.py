"""What the client relies on although no library promises it. If such a fact changes, a protection would vanish.

The client therefore checks each fact once in a process, logs the loss of its protection, and goes on without it. The
table in `coord/docs/contributing/private-facts.md` lists the facts.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from coord_client._runtime.logs import log


@dataclass(slots=True)
class PrivateFact:
    """One fact about `library`. Without it, the client has the fault that `consequence` describes."""

    library: str
    consequence: str
    is_checked: bool = False
    """Whether a check has begun."""
    is_broken: bool = False

    def require(self, condition: object) -> None:
        """Log an error if `condition` is false, but only once."""
        if not condition and not self.is_broken:
            self.is_broken = True
            problem = f"{self.library} works in an unknown way: {self.consequence}"
            log.error(
                f"a protection is missing, because {problem}; upgrade coord-client, or go back to a tested release"
            )

    @contextmanager
    def checking(self) -> Iterator[None]:
        """Run a check that calls `require`. If it raises an error, the fact is broken."""
        self.is_checked = True
        try:
            yield
        except Exception:
            self.require(False)
