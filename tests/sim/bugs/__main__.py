"""Search for the seeded bugs on all cores, including those that are too slow for the default tier.

`python -m tests.sim.bugs chains oldest_disk_is_taken` searches only for the bugs of one module, and for another one.
"""

import argparse
import sys
from multiprocessing import Pool

from tests.sim.bugs import BUGS
from tests.sim.bugs.report import report


def main() -> int:
    """Search for the bugs that the arguments select, or for all bugs. Return 0 if each one is found."""
    labels = {name: {name, bug.put_in.__module__.rpartition(".")[2]} for name, bug in BUGS.items()}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help="bugs, or modules of bugs")
    selected_names = set(parser.parse_args().names)
    if unknown := selected_names.difference(*labels.values()):
        modules = sorted(set().union(*labels.values()).difference(BUGS))
        sys.exit(f"unknown: {', '.join(sorted(unknown))}; name single bugs, or these modules: {', '.join(modules)}")
    names = [name for name in BUGS if not selected_names or selected_names & labels[name]]
    found = 0
    with Pool() as pool:
        for is_found, line in pool.imap_unordered(report, names):
            found += is_found
            sys.stdout.write(f"{line}\n")
            sys.stdout.flush()
    sys.stdout.write(f"{found} of {len(names)} bugs found\n")
    return 0 if found == len(names) else 1


if __name__ == "__main__":
    sys.exit(main())
