"""Kill Debian's ZooKeeper under load, many times, and compare the tree that it loads from its files with that of `coord
migrate`.

    uv run python -m tests.backup.zookeeper_import --rounds 100           seeds 0 to 99; about ten seconds each
    uv run python -m tests.backup.zookeeper_import --first 17 --rounds 1  one seed again
    uv run python -m tests.backup.zookeeper_import --ensemble             three servers; their leader is killed first

Exits with 1 if anything differs. The files of such a round are kept, because a seed does not reproduce a round exactly.
"""

import argparse
import shutil
import sys
import tempfile
import time
from pathlib import Path

from tests.backup.zookeeper_import.crashes import crash, crash_ensemble
from tests.requirements import has_zookeeper

SHOWN = 5


def main() -> int:
    """Run the rounds. Returns the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--first", type=int, default=0, help="the first seed [0]")
    parser.add_argument("--rounds", type=int, default=10, help="how many [10]")
    parser.add_argument("--ensemble", action="store_true", help="three servers instead of one")
    options = parser.parse_args()
    if not has_zookeeper():
        parser.error("ZooKeeper is not installed: apt-get install zookeeper")
    began = time.monotonic()
    failed = znodes = snapshots = 0
    for seed in range(options.first, options.first + options.rounds):
        directory = Path(tempfile.mkdtemp(prefix=f"zookeeper-import-{seed}-"))  # kept if the round ends with an error
        done = (crash_ensemble if options.ensemble else crash)(directory, seed)
        znodes, snapshots = znodes + done.znodes, snapshots + done.snapshots
        if not done.differences:
            shutil.rmtree(directory)
            continue
        failed += 1
        print(f"seed {seed}: {len(done.differences)} differences, its files are in {directory}")
        print(*done.differences[:SHOWN], sep="\n", flush=True)
    took = time.monotonic() - began
    print(f"{options.rounds} rounds, {znodes:,} znodes, {snapshots:,} snapshots, in {took:.0f} s: {failed} differ")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
