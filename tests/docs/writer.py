"""A client of the cluster in the production guide. It prints the name of each znode whose creation is acknowledged."""

import itertools
import time
from pathlib import Path

import anyio

import coord_client
from coord.admin import Admin
from coord_client.sync import connect

PAUSE = 0.02  # seconds between two writes


async def prove_password() -> None:
    """Make a call that requires the password of `super`. The `coord` command needs none on a server's machine."""
    async with coord_client.connect() as client:
        await Admin(client).snapshot()


def write() -> None:
    """Write until the file `finished` exists. Raises an error if a write fails, or if the session is lost."""
    with connect(session_timeout=30) as client, client.lock("/writer"):
        client.create("/writes")
        for number in itertools.count():
            if Path("finished").exists():
                return
            client.create(f"/writes/{number}")
            print(number, flush=True)  # noqa: T201
            time.sleep(PAUSE)


if __name__ == "__main__":
    anyio.run(prove_password)
    write()
