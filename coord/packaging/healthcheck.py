"""Health check of the container image: exit with 0 if the server is alive.

The check does not require a quorum. Docker Swarm publishes the name of a container only when the container is healthy.
If health required a quorum, the members of a new cluster would never find each other.
"""

import os
import sys
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException

from coord.packaging.zoo_variables import translate
from coord_protocol.address import Address


def main() -> None:
    address = Address.parse(os.environ.get("COORD_ADMIN") or translate(os.environ).settings["admin"])
    try:
        with closing(HTTPConnection(*address)) as connection:  # Linux connects a wildcard address to loopback
            connection.request("GET", "/health/live")
            status = connection.getresponse().status
    except (OSError, HTTPException) as error:
        sys.exit(f"no answer from {address}: {error}; if the server has another admin address, set it as COORD_ADMIN")
    if status != HTTPStatus.OK:
        sys.exit(f"http://{address}/health/live answers {status}: see the log of the server")


if __name__ == "__main__":
    main()
