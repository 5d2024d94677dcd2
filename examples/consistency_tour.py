"""Four textbook examples of consistency: what two clients see. It starts its own cluster of three:

    python examples/consistency_tour.py

Each example is a function in `coord/cli/tour/histories.py`. `coord tour` plays them, too, and then measures the ways to
replicate data while the network is partitioned.
"""

import tempfile
from pathlib import Path

import trio

from coord.cli.tour.histories import replay
from coord.testing.local.cluster import running


async def main(directory: Path) -> None:
    async with running(directory) as cluster:
        async for title, steps in replay(cluster):
            print(title, *steps, sep="\n    ", flush=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        trio.run(main, Path(directory))
