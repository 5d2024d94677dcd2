"""Entry point of the container image: `coord serve`, with defaults from the configuration of ZooKeeper's images.

Arguments are options of `coord serve`, or another program to run, such as `coord migrate …`.
"""

import os
import sys
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path, PurePath
from typing import Any, Final

import click

from coord.cli.servers.serve import ServeCommand, run_server, serve
from coord.packaging.zoo_variables import translate
from coord.platform.sockets import open_listener
from coord.server.configuration.zookeeper.translation import EVERYWHERE, Translation
from coord_protocol.address import Address
from coord_protocol.dns import describe

SERVER_COMMANDS: Final = (
    ["coord", "serve"],
    ["zkServer.sh", "start-foreground"],
    ["zookeeper-server-start"],
    ["zookeeper-server-start.sh"],
    ["/etc/confluent/docker/run"],
    ["/opt/bitnami/scripts/zookeeper/run.sh"],
    ["/run.sh"],
)
"""Commands that start the server in ZooKeeper's images. A name without a directory matches in any directory."""


@click.command(cls=ServeCommand, params=list(serve.params), help=serve.help)
def serve_in_image(config: Path | None, **flags: Any) -> None:
    run_server(config, flags, translate_for_container)


def translate_for_container(environment: Mapping[str, str], file: Path | None, given: Mapping[str, Any]) -> Translation:
    """Translate ZooKeeper's configuration. If the member's own address is not in this container, listen everywhere.

    That address may belong to a service or to a mapped port, or its name may not resolve yet. To wait for the name is
    no solution, because Docker Swarm publishes it only when the container is healthy.
    """
    result = translate(environment, file, given)
    settings = result.settings
    if "members" not in settings or "peer" in settings or not given.keys().isdisjoint(("peer", "members")):
        return result
    own = Address.parse(settings["members"][settings["id"]])
    try:
        open_listener(own.host, 0, backlog=1).close()
    except OSError as error:
        warning = f"listening for members on all addresses, because it cannot listen on {own}: {describe(error)}"
        everywhere = {"peer": f"{EVERYWHERE}:{own.port}"}
        return replace(result, settings=settings | everywhere, warnings=[*result.warnings, warning])
    return result


def server_options(arguments: list[str]) -> list[str] | None:
    """Return the options of `coord serve` for the container's arguments; None if they name another program.

    >>> server_options(["bin/zkServer.sh", "start-foreground", "/zoo.cfg"]), server_options(["coord", "status"])
    (['--config', '/zoo.cfg'], None)
    """
    if not arguments or arguments[0].startswith("-"):
        return arguments
    for program, *words in SERVER_COMMANDS:
        if PurePath(arguments[0]).match(program) and arguments[1 : 1 + len(words)] == words:
            rest = arguments[1 + len(words) :]
            return ["--config", *rest] if rest and not rest[0].startswith("-") else rest
    return None


def main(arguments: list[str]) -> None:
    """Run the server, or replace this process by the program that the container's arguments name."""
    options = server_options(arguments)
    if options is None:
        try:
            os.execvp(arguments[0], arguments)
        except (OSError, ValueError) as error:
            sys.exit(f"Error: cannot run {arguments[0]!r}: {error}; give options of `coord serve`, or `coord COMMAND`")
    serve_in_image(options, prog_name="coord serve")


if __name__ == "__main__":
    main(sys.argv[1:])
