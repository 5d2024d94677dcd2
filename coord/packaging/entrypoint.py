"""Entry point of the container image: `coord serve`, with defaults from the variables of ZooKeeper's image.

Arguments are options of `coord serve`, or another program to run, such as `coord import …`.
"""

import os
import sys
from pathlib import Path
from typing import Any, Final

import click

from coord.cli.common.exit_codes import errors_as_exit_codes
from coord.cli.servers.serve import reporting_errors, run_server, serve, settings_of
from coord.packaging.zoo_variables import translate
from coord.server.configuration.settings import ConfigError
from coord.server.configuration.zookeeper_data import require_import

SERVER_COMMANDS: Final = (["coord", "serve"], ["zkServer.sh", "start-foreground"])
BITNAMI_VOLUME: Final = Path("/bitnami/zookeeper")


@click.command(params=list(serve.params), help=serve.help)
def serve_in_image(config: Path | None, **flags: Any) -> None:
    with reporting_errors(flags["log_format"]), errors_as_exit_codes(ConfigError, OSError):
        defaults, directories = translate(os.environ)
        settings = settings_of(config, flags, defaults)
        if "members" in defaults and settings.id != defaults["id"]:
            raise ConfigError(f"id = {settings.id}: ZOO_SERVERS was read for member {defaults['id']}; set ZOO_MY_ID")
        require_import(settings, [*directories, BITNAMI_VOLUME])
    run_server(settings, config)


def main(arguments: list[str]) -> None:
    """Run the server, or replace this process by the program that the container's arguments name."""
    if arguments[:2] in SERVER_COMMANDS:
        arguments = arguments[2:]
    elif arguments and not arguments[0].startswith("-"):
        try:
            os.execvp(arguments[0], arguments)
        except (OSError, ValueError) as error:
            sys.exit(f"Error: cannot run {arguments[0]!r}: {error}; give options of `coord serve`, or `coord COMMAND`")
    serve_in_image(arguments, prog_name="coord serve")


if __name__ == "__main__":
    main(sys.argv[1:])
