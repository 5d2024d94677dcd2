"""Entry point of `coord` and of `python -m coord`."""

import signal
import sys
from importlib import import_module


def main() -> None:
    """Run the command line. A server ignores SIGHUP whenever it does not handle it, also during the imports."""
    if sys.argv[1:2] == ["serve"]:
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
    import_module("coord.cli").main(prog_name="coord")


if __name__ == "__main__":
    main()
