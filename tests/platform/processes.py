"""The path by which tests observe processes."""

from pathlib import Path

PROC = Path("//proc")
"""The same directory as /proc. `--without-linux` hides only the usual spelling, which coord uses."""
