"""The work of one process of the search. A process cannot import it from a package's `__main__`."""

import time

from tests.sim.bugs import BUGS
from tests.sim.bugs.search import SearchFailed, search


def report(name: str) -> tuple[bool, str]:
    """Search for a bug. Return whether it was found, and a line about the result."""
    start = time.process_time()
    try:
        finding = search(BUGS[name])
    except SearchFailed as error:
        return False, f"FAILED {name}: {error}"
    return True, f"{name}: {finding}, in {time.process_time() - start:.1f} s"
