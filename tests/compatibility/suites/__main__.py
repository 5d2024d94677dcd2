"""Run the unmodified tests of kazoo and aiozk against three coord servers.

    uv run python -m tests.compatibility.suites                    both
    uv run python -m tests.compatibility.suites kazoo -k lock      kazoo's tests that match the expression, as in pytest
    uv run python -m tests.compatibility.suites --zookeeper        both against three of Debian's ZooKeeper

Failed tests are repeated once; those that then pass are flaky. Exits with 1 if a test fails or is skipped that passes
with ZooKeeper.
"""

import argparse
import sys
import time

from tests.compatibility.suites.running import SUITES, run
from tests.requirements import has_zookeeper

HEAD = "| suite | passed | pass on ZooKeeper 3.8 | flaky | took |\n|---|---|---|---|---|"


def main() -> int:
    """Run the suites. Returns the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("suite", nargs="?", choices=SUITES, help="[both]")
    parser.add_argument("-k", metavar="EXPRESSION", default="", help="which tests, as pytest understands it [all]")
    parser.add_argument("--zookeeper", action="store_true", help="against ZooKeeper")
    options = parser.parse_args()
    if options.zookeeper and not has_zookeeper():
        parser.error("ZooKeeper is not installed: apt-get install zookeeper")
    rows, notes, missing = [HEAD], [], False
    for suite in [SUITES[options.suite]] if options.suite else SUITES.values():
        begin = time.monotonic()
        results = run(suite, ("-k", options.k), zookeeper=options.zookeeper)
        took = time.monotonic() - begin
        expected = results.keys() - suite.not_on_zookeeper
        count = list(results.values()).count
        rows.append(f"| {suite.name} | {count('passed')} | {len(expected)} | {count('flaky')} | {took:.0f} s |")
        notes += [f"{outcome}: {name}" for name, outcome in results.items() if outcome != "passed"]
        missing |= any(results[name] in {"failed", "skipped"} for name in expected)
    print("", *rows, "", *notes, sep="\n")
    return int(missing)


if __name__ == "__main__":
    sys.exit(main())
