"""Entry point of `coord` and of `python -m coord`."""

import atexit
import gc
import signal
import sys
from importlib import import_module

OBJECTS_PER_COLLECTION = 100_000
"""More objects than a short command creates. Collections would take a sixth of its time; they save a server 0.3 MB."""


def main() -> None:
    """Run the command line. A server ignores SIGHUP whenever it does not handle it, also during the imports."""
    if sys.argv[1:2] == ["serve"]:
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
    else:
        gc.set_threshold(OBJECTS_PER_COLLECTION)
    atexit.register(gc.freeze)  # Python would collect all modules just before the process ends
    import_module("coord.cli").main(prog_name="coord")


if __name__ == "__main__":
    main()
