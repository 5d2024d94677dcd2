"""The alert rules, and Prometheus's tool that checks them."""

import subprocess
from pathlib import Path

from tests.docs.reader import ROOT

ALERTS = ROOT / "coord/packaging/monitoring/alerts.yml"


def promtool(*arguments: str | Path, text: str = "") -> tuple[int, str]:
    """Run promtool with `text` as its input. Return its exit code and its output."""
    made = subprocess.run(["promtool", *arguments], input=text, capture_output=True, text=True, check=False)
    return made.returncode, made.stdout + made.stderr
