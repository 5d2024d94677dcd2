"""Run real applications on three coord servers, kill servers and the applications' leaders, and print the effects.

    uv run python -m tests.compatibility.apps                                  all applications
    uv run python -m tests.compatibility.apps patroni --against zookeeper      one, compared with Debian's ZooKeeper

Python packages are installed from the cache of uv. Exits with 1 if a run fails; its logs are kept.
"""

import argparse
import logging
import shutil
import signal
import sys
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp
from typing import Final

from tests.bench.ensembles import Kind
from tests.bench.kinds import Coord
from tests.compatibility.apps import celery, clickhouse, flink, patroni, prometheus, spark, tooz
from tests.compatibility.apps.application import Application
from tests.compatibility.apps.faults import Effects, check_promises, coord_for, run, zookeeper_for
from tests.compatibility.apps.hosts import log
from tests.compatibility.apps.table import HEAD, row
from tests.requirements import has_zookeeper

APPLICATIONS: Final[dict[str, Application]] = {
    module.APPLICATION.name: module.APPLICATION
    for module in (patroni, spark, flink, clickhouse, prometheus, celery, tooz)
}
READABLE: Final = 0o755  # PostgreSQL may run as another user


def parse_options() -> argparse.Namespace:
    """Parse the command line. Exits if it is wrong, or if a required program is not installed."""
    parser = argparse.ArgumentParser(
        "python -m tests.compatibility.apps", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    names = ", ".join(APPLICATIONS)
    parser.add_argument("names", nargs="*", metavar="NAME", default=list(APPLICATIONS), help=f"{names} [all]")
    parser.add_argument("--against", choices=["zookeeper"], help="also run each application once on ZooKeeper")
    parser.add_argument("--repeat", type=int, default=1, metavar="N", help="runs of each application on coord [1]")
    options = parser.parse_args()
    if unknown := [name for name in options.names if name not in APPLICATIONS]:
        parser.error(f"unknown application {unknown[0]}: choose from {names}")
    if options.repeat < 1:
        parser.error("--repeat must be at least 1")
    required = [each for name in options.names for each in APPLICATIONS[name].programs.items()]
    missing = {package for program, package in required if not shutil.which(program)}
    if options.against and not has_zookeeper():
        missing.add("zookeeper")
    if missing:
        parser.error(f"programs are missing: apt-get install {' '.join(sorted(missing))}")
    return options


def attempt(application: Application, kind: Kind, python: Path) -> Effects | None:
    """Run an application once. Logs the reason and returns None if the run fails."""
    directory = Path(mkdtemp(prefix=f"apps-{application.name}-"))
    directory.chmod(READABLE)
    log.info("starting %s on %s in %s", application.title, kind.name, directory)
    try:
        effects = run(application, kind, python, directory)
        if isinstance(kind, Coord):
            check_promises(application, effects)
    except Exception:
        log.exception("%s failed on %s: see the logs in %s", application.title, kind.name, directory)
        return None
    shutil.rmtree(directory)
    return effects


def main() -> int:
    """Run the applications one after the other. Returns the exit code."""
    options = parse_options()
    logging.basicConfig(format="%(asctime)s %(message)s", datefmt="%X")
    log.setLevel(logging.INFO)
    for stop in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop, signal.default_int_handler)  # kill the started processes, as after Ctrl-C
    rows, has_failed = [HEAD], False
    for application in (APPLICATIONS[name] for name in options.names):
        plan = [(coord_for(application), options.repeat)]
        if options.against:
            plan.append((zookeeper_for(application), 1))
        with TemporaryDirectory(prefix="apps-packages-") as packages:
            Path(packages).chmod(READABLE)
            log.info("installing %s", application.title)
            python = application.install(Path(packages))
            for kind, runs in plan:
                passed = [effects for _ in range(runs) if (effects := attempt(application, kind, python))]
                rows.append(row(application, kind.name, passed, runs))
                has_failed |= len(passed) < runs
    print(*rows, sep="\n")
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
