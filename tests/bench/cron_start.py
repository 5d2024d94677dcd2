"""Time from a tick of `coord cron` to the start of the last of its commands. The goal for 100 lines is 5 s.

uv run python -m tests.bench.cron_start [LINES]
"""

import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import coord
from tests.waiting import wait_until

LEAD_TIME = 15  # seconds for which the jobs can prepare for the tick


def measure(lines: int, folder: Path, servers: str) -> float:
    tick = int(time.time()) + LEAD_TIME
    fields = time.strftime("--seconds %S\n%M %H * * *", time.gmtime(tick))
    jobs = "".join(f"# coord: /jobs/{number} {fields} echo >> begun; exec sleep 60\n" for number in range(lines))
    (folder / "crontab").write_text(f"CRON_TZ=UTC\nHOME={folder}\n{jobs}")
    (begun := folder / "begun").touch()

    command = [sys.executable, "-m", "coord", "cron", "crontab", "--grace-period=0"]
    environment = os.environ | {"COORD_SERVERS": servers}
    with subprocess.Popen(command, cwd=folder, env=environment, stderr=subprocess.DEVNULL) as process:
        try:
            time.sleep(LEAD_TIME)
            wait_until(lambda: begun.stat().st_size == lines)
        finally:
            process.terminate()
    return begun.stat().st_mtime - tick


def main(lines: str = "100") -> None:
    with tempfile.TemporaryDirectory() as folder, coord.embedded() as server:
        seconds = measure(int(lines), Path(folder), server.address)
    sys.stdout.write(f"the last of {lines} lines started {seconds:.1f} s after the tick\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
