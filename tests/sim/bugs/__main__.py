"""Search for a seed that finds each bug: `python -m tests.sim.bugs` writes them to `seeds.json`.

`python -m tests.sim.bugs chains oldest_disk_is_taken` searches only for the bugs of one module, and for another one.

The tests use these seeds. After a change to the simulator or to the code under test, some no longer find their bug, and
their tests fail until this is run again. It prefers the seeds that take the least time here, to keep the tests short.
"""

import json
import sys
from multiprocessing import Pool

from tests.sim.bugs import BUGS, HIDING
from tests.sim.bugs.search import FOUND_BY, SEEDS_FILE, failure_of, search_fastest


def main() -> int:
    """Search seeds for the bugs that the arguments select, on all cores. Return 0 if all were found. Without arguments,
    these are all except the rare ones."""
    wanted = set(sys.argv[1:])
    names = [name for name, bug in BUGS.items() if wanted & {name, bug.__module__.rpartition(".")[2]}]
    names = names if wanted else [name for name in BUGS if name not in HIDING]
    found = {name: seed for name, seed in FOUND_BY.items() if name in BUGS and name not in names}
    with Pool(maxtasksperchild=1) as pool:
        for name, seed in pool.imap_unordered(find_seed, names):
            sys.stdout.write(f"{name}: {'hides' if seed is None else seed}\n")
            sys.stdout.flush()
            if seed is not None:
                found[name] = seed
    SEEDS_FILE.write_text(json.dumps(found, indent=2, sort_keys=True) + "\n")
    return 0 if found.keys() >= set(names) else 1


def find_seed(name: str) -> tuple[str, int | None]:
    """Return the name of a bug, and a seed that finds it."""
    seed = search_fastest(name)
    assert seed is None or not failure_of(name, seed), f"seed {seed} also fails without {name}"
    return name, seed


if __name__ == "__main__":
    sys.exit(main())
