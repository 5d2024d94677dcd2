"""Java options for programs that tests start."""

from typing import Final

SHORT_LIVED: Final = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData")
"""For programs that run for minutes at most: the optimising compiler would take more time than it saves.
Performance data would be written to /tmp, regardless of TMPDIR."""
