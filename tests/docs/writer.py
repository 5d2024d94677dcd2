"""A client of the cluster in the production guide. It prints the name of each znode whose creation is acknowledged."""

import itertools
import ssl
import sys
import time
from pathlib import Path

from coord_client.sync import connect

PAUSE = 0.02  # seconds between two writes


def write(servers: str) -> None:
    """Write until the file `finished` exists. Raises an error if a write fails, or if the session is lost."""
    tls = ssl.create_default_context(cafile="clients-ca.pem")
    tls.load_cert_chain("operator.pem", "operator.key")
    auth = [("digest", f"super:{Path('password').read_text().strip()}")]
    with connect(servers, tls=tls, auth=auth, session_timeout=30) as client, client.lock("/writer"):
        client.admin.snapshot()  # proves the password, which the `coord` command does not need on a server's machine
        client.create("/writes")
        for number in itertools.count():
            if Path("finished").exists():
                return
            client.create(f"/writes/{number}")
            print(number, flush=True)  # noqa: T201
            time.sleep(PAUSE)


if __name__ == "__main__":
    write(sys.argv[1])
