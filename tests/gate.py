"""Run all checks that must pass before a change is merged.

    uv run tests/gate.py            all steps
    uv run tests/gate.py -k lease   the same; arguments are passed to pytest

Stops at the first failed step, with its exit code. Types are checked during the tests, while those wait for processes.
"""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent

TYPES = ["nice", "mypy"]

STEPS = (
    ("format", ["ruff", "format", "--check", "--quiet", "."]),
    ("lint", ["ruff", "check", "--quiet", "."]),
    ("layers", ["lint-imports"]),
    # Three processes on two cores, because half of the tests wait for a process or a clock. The tests of a file run in
    # one process, so that they share its servers. `tests/conftest.py` determines the order.
    ("tests", ["pytest", "-q", "-n", "3", "--dist", "loadfile", "--no-loadscope-reorder", "--durations=10"]),
)


def main() -> int:
    """Run the steps. Returns the exit code of the first failed step, or 0."""
    # A shell that starts this in the background ignores SIGINT, and all programs that the tests interrupt would inherit
    # that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    # The tests start a thousand processes. Without the bytecode cache, which many images disable, each would compile
    # all modules.
    os.environ["PYTHONDONTWRITEBYTECODE"] = ""
    with subprocess.Popen(TYPES, cwd=ROOT) as types:
        if code := run_steps():
            types.terminate()
            return code
    print("== types failed: run it again with `uv run mypy`" if types.returncode else "== types: passed")
    return types.returncode


def run_steps() -> int:
    for name, command in STEPS:
        print(f"== {name}", flush=True)
        begin = time.monotonic()
        arguments = sys.argv[1:] if command[0] == "pytest" else []
        done = subprocess.run([*command, *arguments], cwd=ROOT, check=False)
        if done.returncode:
            print(f"== {name} failed: run it again with `uv run {' '.join(command)}`", flush=True)
            return done.returncode
        print(f"== {name}: passed in {time.monotonic() - begin:.0f} s", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
