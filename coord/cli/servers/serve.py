"""`coord serve`: run one member of a cluster."""

import logging
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import click
import trio

from coord.cli.common.exit_codes import ExitCode, errors_as_exit_codes
from coord.cli.common.parameters import Duration, Size
from coord.core.config import Bytes, Seconds
from coord.core.state.log.commands import CannotApply, UnreadableLog
from coord.core.state.snapshots import DamagedState
from coord.platform.descriptors import raise_limit_of_files
from coord.server.configuration.environment import parse_setting, settings_in, warn_of_misspelled
from coord.server.configuration.keys import FORMS, KEYS
from coord.server.configuration.loading import load_settings
from coord.server.configuration.settings import ConfigError, Settings
from coord.server.configuration.stored import stored_member
from coord.server.configuration.warnings import implausible_settings
from coord.server.configuration.zookeeper import refuse_zookeeper_data, refuse_zookeeper_variables
from coord.server.logs.log_lines import log_to_stderr
from coord.server.network.listeners import CannotListen
from coord.server.process import serve_until_signal
from coord.server.security.unsafe_settings import exposed_files
from coord.server.server import check_start
from coord.server.storage.errors import StorageError

log = logging.getLogger("coord.server")

EXPECTED_ERRORS: Final = (ConfigError, CannotListen, StorageError, UnreadableLog, CannotApply, DamagedState)
"""Errors that end the server without a traceback, because their messages tell the operator what to do."""

TYPES: Final[Mapping[Any, Any]] = {int: int, float: float, Seconds: Duration(min=0), Bytes: Size(min=0), bool: bool}
"""Type of a flag by the type of its setting. `settings_of` parses the other settings from text."""


def setting_flags(command: Callable[..., None]) -> Callable[..., None]:
    """Add an option to a command for each setting that has a flag.

    The command receives each value under the name of its setting, with "__" in place of a dot: `timing__election`.
    """
    for key in reversed(KEYS.values()):
        if key.flag is None:
            continue
        default = key.info.default or key.default_text
        command = click.option(
            f"{key.flag}/--no-{key.flag[2:]}" if key.type is bool else key.flag, key.name.replace(".", "__"),
            type=TYPES.get(key.type, str), default=None, metavar=FORMS[key.type] or None,
            help=key.info.summary + (f"  [default: {default}]" if default else ""),
        )(command)  # fmt: skip
    return command


class ServeCommand(click.Command):
    """A command that explains --config to an operator who gives the file as an argument, as zkServer.sh takes it."""

    allow_extra_args = True

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        extra = super().parse_args(ctx, args)
        if extra and not ctx.resilient_parsing:
            file = next((each for each in extra if each.endswith(".toml")), "FILE")
            ctx.fail(f"unexpected argument {extra[0]!r}; to read a configuration file, give --config {file}")
        return extra


@click.command(cls=ServeCommand)
@click.option(
    "--config",
    type=click.Path(path_type=Path),
    help="TOML file with any of these settings; options take precedence.",
)
@click.option("--check", is_flag=True, help="Run the checks of a start and exit, without changing anything.")
@setting_flags
def serve(config: Path | None, *, check: bool, **flags: Any) -> None:
    """Run one member until SIGTERM. On SIGTERM a leader first transfers leadership.

    Without options, the server is a cluster of one on 127.0.0.1:2181, with its data in ./coord-data. With --join, it
    becomes a new member of a running cluster, after `coord member add` has announced it.

    Each key of the configuration file is also a variable: timing.election is COORD_TIMING_ELECTION. Options override
    variables, which override the file. A DURATION is a number of seconds, or has units: 500ms, 1h30m.
    A SIZE is a number of bytes, or has a unit: 2MB, 1GiB.

    Secrets have no options. Use a file, or COORD_SUPER_DIGEST and COORD_SASL_PASSWORDS.

    SIGHUP reloads certificates and secrets.

    With --check, the command logs the warnings of a start. It exits with the error of that start, or with 0 and a list
    of what it could not check. Run it as the server's user, with the server's options and variables. The server may be
    running.
    """
    with reporting_errors(flags["log_format"]), errors_as_exit_codes(*EXPECTED_ERRORS, OSError):
        refuse_zookeeper_variables(os.environ)
        settings = settings_of(config, flags)
    with reporting_errors(settings.log_format), errors_as_exit_codes(*EXPECTED_ERRORS):
        log_to_stderr(settings.id, settings.log_level, settings.log_format)
        refuse_zookeeper_data(settings)
        warn_of_misspelled(os.environ)
        for warning in (*exposed_files(settings, config), *implausible_settings(settings)):
            log.warning("%s; %s", warning.text, warning.remedy)
        raise_limit_of_files()  # the usual soft limit of 1,024 is far below `limits.max_connections`
        if not check:
            trio.run(serve_until_signal, settings)
            return
        with errors_as_exit_codes(*EXPECTED_ERRORS, OSError):
            unchecked = trio.run(check_start, settings)
        role = "a single server" if settings.is_single else f"member {settings.id} of a cluster"
        click.echo(f"the settings of {role} have passed the checks of a start; nothing was changed")
        for each in unchecked:
            click.echo(f"not checked: {each}")


def settings_of(config: Path | None, flags: Mapping[str, Any]) -> Settings:
    """Return the settings from the flags, the environment and the file, in this order of precedence."""
    given = settings_in(os.environ)
    for name, value in flags.items():
        if value is not None:
            key = name.replace("__", ".")
            given[key] = parse_setting(key, value) if isinstance(value, str) else value
    settings = load_settings(config, given)
    if (member := stored_member(settings.data)) in (None, settings.id):
        return settings
    return load_settings(config, given, member)


@contextmanager
def reporting_errors(log_format: str | None) -> Iterator[None]:
    """If the log format is JSON, log any error of the `with` body as JSON, and exit. Otherwise let the error propagate.

    If `log_format` is None, the variable COORD_LOG_FORMAT decides.
    """
    try:
        yield
    except Exception as error:
        if (log_format or os.environ.get("COORD_LOG_FORMAT")) != "json":
            raise
        if not logging.root.handlers:  # the log was not set up, because the settings are invalid
            log_to_stderr(None, "error", "json")
        if isinstance(error, click.ClickException):
            log.critical("exiting: %s", error.message)
            raise SystemExit(error.exit_code) from None
        log.critical("exiting after an unexpected error; please report this", exc_info=True)
        raise SystemExit(ExitCode.NO) from None
