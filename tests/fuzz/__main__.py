"""Run hostile commands and requests by seed: `python -m tests.fuzz --first 1 --count 5000`.

With `--costs`, measure instead whether the time of a command grows with the state (`tests.fuzz.costs`).
"""

import argparse
import sys

from tests.fuzz.commands import apply_hostile_commands
from tests.fuzz.costs.growth import check_random_costs
from tests.fuzz.requests import serve_hostile_requests


def main() -> int:
    """Run the seeds. Returns the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=1)
    parser.add_argument("--count", type=int, default=1000)
    parser.add_argument("--costs", action="store_true")
    options = parser.parse_args()
    runs = [check_random_costs] if options.costs else [apply_hostile_commands, serve_hostile_requests]
    failed = done = 0
    for seed in range(options.first, options.first + options.count):
        for run in runs:
            try:
                done += run(seed)
            except Exception as error:
                failed += 1
                sys.stdout.write(f"seed {seed}: {run.__name__}: {type(error).__name__}: {str(error)[:300]}\n")
    sys.stdout.write(f"{options.count} seeds, {done} commands and requests served, {failed} seeds failed\n")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
