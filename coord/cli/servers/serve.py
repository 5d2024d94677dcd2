"""`coord serve`: run one member of a cluster."""

import logging
import os
import re
import stat
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import click
import trio

from coord.admin.four_letter_words import DEFAULT_WORDS
from coord.cli.common.exit_codes import ExitCode, errors_as_exit_codes
from coord.cli.common.parameters import Duration
from coord.server.configuration.environment import parse_setting, settings_in, warn_of_misspelled
from coord.server.configuration.loading import load_settings
from coord.server.configuration.plausibility import implausible_settings
from coord.server.configuration.settings import ConfigError, Settings
from coord.server.configuration.stored import stored_member
from coord.server.configuration.zookeeper.translation import Translation, is_zoo_cfg, translate_file
from coord.server.configuration.zookeeper_data import require_import
from coord.server.logs.log_lines import log_to_stderr
from coord.server.network.listeners import CannotListen
from coord.server.process import serve_until_signal
from coord.storage.errors import StorageError
from coord.tree.commands import CannotApply, UnreadableLog
from coord.tree.snapshots import DamagedState

log = logging.getLogger("coord.server")

EXPECTED_ERRORS: Final = (ConfigError, CannotListen, StorageError, UnreadableLog, CannotApply, DamagedState)
"""Errors that end the server without a traceback, because their messages tell the operator what to do."""

FLAGS: Final = {
    "id INTEGER": "Id of this member.  [default: as in --data, or 1]",
    "data TEXT": "Data directory of this member, locked while it runs.  [default: coord-data]",
    "client HOST:PORT": "Address to listen on for clients.  [default: 127.0.0.1:2181]",
    "peer HOST:PORT": "Address to listen on for other members.  [default: as in --members, or in --data]",
    "members 1=HOST:PEERPORT,…": "Initial members of a new cluster; the same value on each of them.",
    "join HOST:PORT": "Join a running cluster; the peer address of any of its members.",
    "peer_secret_file FILE": "Secrets, one per line, with which members authenticate each other: the first is used, "
    "all are accepted.  [default: COORD_PEER_SECRET in the environment]",
    "peer_tls.ca FILE": "TLS between members: CA of their certificates, in PEM.",
    "peer_tls.cert FILE": "This member's certificate in PEM.",
    "peer_tls.key FILE": "Private key of --peer-tls-cert.",
    "peer_auth_required": "Refuse members that lack the configured secret or certificate.  [default: yes]",
    "advertise_client HOST:PORT": "Publish this address in /zookeeper/config; Curator then uses it instead of its "
    "connection string.  [default: none]",
    "member_clients 1=HOST:PORT,…": "Publish these addresses for all --members, as with --advertise-client.",
    "super_digest_file FILE": "File with NAME:BASE64, the digest of NAME:PASSWORD, which bypasses all ACLs. Or set "
    "COORD_SUPER_DIGEST.",
    "closed_root": "In a new cluster, only operators may change the root and the system znodes.  [default: no]",
    "sasl_users FILE": "JSON file with the passwords of SASL users by name.",
    "sasl_superusers NAME,…": "SASL users that bypass all ACLs and are operators.",
    "sasl_allow_failed": "Keep a client connected, without an identity, after its SASL login failed.  [default: no]",
    "required_auth SCHEME,…": "Serve only clients with an identity in one of these schemes, such as sasl or x509.",
    "ensemble_names NAME,…": "Disconnect clients that name another cluster in the scheme `ensemble`.",
    "kerberos.keytab FILE": "The server's Kerberos keys. Clients can then log in with SASL GSSAPI.",
    "kerberos.principal TEXT": "The server's principal.  [default: any principal in the keytab]",
    "kerberos.remove_host": "Remove the host from the principals of clients.  [default: no]",
    "kerberos.remove_realm": "Remove the realm from the principals of clients.  [default: no]",
    "kerberos.auth_to_local RULES": "Rules for the short names of principals, as in ZooKeeper.  [default: DEFAULT]",
    "four_letter_words stat,mntr,…": "Enabled four-letter words, as in ZooKeeper's whitelist; * for all.  "
    f"[default: {','.join(DEFAULT_WORDS)}]",
    "admin HOST:PORT": "Address for HTTP: /metrics, health probes, and ZooKeeper's /commands.  [default: none]",
    "admin_required": "Refuse to start if the address --admin cannot be used.  [default: yes]",
    "metrics HOST:PORT": "Second address that answers like --admin.  [default: none]",
    "tls.cert FILE": "Certificate in PEM. --client then accepts TLS as well as plain text.",
    "tls.key FILE": "Private key of --tls-cert.",
    "tls.ca FILE": "Accept TLS only from clients with a certificate of this CA.",
    "tls.required": "Refuse clients that use plain text.  [default: no]",
    "tls.client HOST:PORT": "Additional client address that accepts only TLS.",
    "readers INTEGER": "Additional processes that serve clients, each with a copy of the tree: 0 to 32.  [default: 0]",
    "log_level TEXT": "Log level: debug, info, warning or error.  [default: info]",
    "log_format TEXT": "Format of the log on stderr: text or json.  [default: text]",
    "audit_log FILE": "File that records which client changed what, as lines of JSON.  [default: none]",
    "timing.heartbeat DURATION": "Seconds between heartbeats of the leader.",
    "timing.election DURATION": "Seconds without a heartbeat before an election.",
    "timing.lease_reads": "Serve linearizable reads from a leader lease, which relies on clocks, without a round trip. "
    " [default: no]",
    "timing.max_clock_drift FLOAT": "Maximum relative clock drift that --lease-reads tolerates.  [default: 0.1]",
    "timing.tick DURATION": "Seconds for which keep-alives are collected before they are logged together.",
    "timing.min_session DURATION": "Shortest session timeout, in seconds.",
    "timing.max_session DURATION": "Longest session timeout, in seconds.",
    "timing.member_change_timeout DURATION": "Seconds without progress after which adding a member is given up.",
    "timing.prune DURATION": "Seconds between checks for empty containers and expired TTLs.",
    "reconfig": "Allow ZooKeeper's reconfig.  [default: no]",
    "read_only_mode": "Without a leader, serve possibly stale data to clients that accept it.  [default: no]",
    "limits.max_frame_bytes INTEGER": "Maximum size of a request in bytes.",
    "limits.max_connections INTEGER": "Maximum number of client connections.",
    "limits.max_connections_per_address INTEGER": "Maximum number of client connections from one address.",
    "limits.max_output_bytes INTEGER": "Maximum size in bytes of the replies that one client has not read.",
    "limits.max_total_output_bytes INTEGER": "Maximum size in bytes of the replies that all clients together have not "
    "read.",
    "limits.max_waiting_bytes INTEGER": "Maximum size in bytes of the requests that wait to be served.",
    "limits.max_watch_bytes INTEGER": "Maximum memory in bytes for the watches of all clients.",
    "limits.watch_history_bytes INTEGER": "Maximum memory in bytes for the changes from which watches resume.",
    "limits.max_state_bytes INTEGER": "Maximum memory in bytes for all znodes and leases.",
    "snapshots.log_bytes INTEGER": "Bytes that are added to the log between snapshots.",
}
"""Help text of each setting that has a command-line flag. A key is the setting's name and the form of its value; a
setting without a form is a switch. Secrets have no flags, because other users can read the command line."""

TYPES: Final = {"INTEGER": int, "FLOAT": float, "DURATION": Duration(min=0), "": bool}
"""Type of a flag by its form. `given_settings` parses the other forms from text."""


def setting_flags(command: Callable[..., None]) -> Callable[..., None]:
    """Add an option for each of `FLAGS` to a command.

    The command receives each value under the name of its setting, with "__" in place of a dot: `timing__election`.
    """
    for usage, text in reversed(FLAGS.items()):
        setting, _, form = usage.partition(" ")
        flag = re.sub(r"^(timing|limits)\.", "", setting).replace("snapshots.", "snapshot-")
        flag = "--" + flag.replace(".", "-").replace("_", "-")
        command = click.option(
            flag if form else f"{flag}/{flag.replace('--', '--no-')}", setting.replace(".", "__"),
            type=TYPES.get(form, str), default=None, metavar=form or None, help=text,
        )(command)  # fmt: skip
    return command


class ServeCommand(click.Command):
    """A command that explains --config to an operator who gives the file as an argument, as zkServer.sh takes it."""

    allow_extra_args = True

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        extra = super().parse_args(ctx, args)
        if extra and not ctx.resilient_parsing:
            file = next((each for each in extra if is_zoo_cfg(Path(each)) or each.endswith(".toml")), "FILE")
            ctx.fail(f"unexpected argument {extra[0]!r}; to read a configuration file, give --config {file}")
        return extra


@click.command(cls=ServeCommand)
@click.option(
    "--config",
    type=click.Path(path_type=Path),
    help="TOML file with any of these settings, or ZooKeeper's zoo.cfg; options take precedence.",
)
@setting_flags
def serve(config: Path | None, **flags: Any) -> None:
    """Run one member until SIGTERM. On SIGTERM a leader first transfers leadership.

    Without options, the server is a cluster of one on 127.0.0.1:2181, with its data in ./coord-data. With --join, it
    becomes a new member of a running cluster, after `coord member add` has announced it.

    Each key of the configuration file is also a variable: timing.election is COORD_TIMING_ELECTION. Options override
    variables, which override the file. A DURATION is a number of seconds, or has units: 500ms, 1h30m.

    SIGHUP reloads certificates and secrets.
    """
    run_server(config, flags, translate_file)


def given_settings(flags: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings that the flags and the environment have, by dotted key. Flags take precedence."""
    given = {name.replace("__", "."): value for name, value in flags.items() if value is not None}
    parsed = {key: parse_setting(key, value) if isinstance(value, str) else value for key, value in given.items()}
    return settings_in(os.environ) | parsed


def settings_of(config: Path | None, flags: Mapping[str, Any], defaults: Mapping[str, Any] | None = None) -> Settings:
    """Return the settings from the flags, the environment, the file and `defaults`, in this order of precedence."""
    given = given_settings(flags)
    settings = load_settings(config, given, defaults)
    if (member := stored_member(settings.data)) in (None, settings.id):
        return settings
    return load_settings(config, given, {"id": member, **(defaults or {})})


def run_server(
    config: Path | None,
    flags: Mapping[str, Any],
    translate: Callable[[Mapping[str, str], Path | None, Mapping[str, Any]], Translation],
) -> None:
    """Read the settings, set up the log, and run one member until SIGTERM.

    `translate` has the arguments of `translate_file`. Its settings have the lowest precedence.
    """
    zoo_cfg, toml = (config, None) if is_zoo_cfg(config) else (None, config)
    with reporting_errors(flags["log_format"]), errors_as_exit_codes(*EXPECTED_ERRORS, OSError):
        translation = translate(os.environ, zoo_cfg, given_settings(flags))
        settings = settings_of(toml, flags, translation.settings)
        if "members" in translation.settings and settings.id != translation.settings["id"]:
            raise ConfigError(f"id = {settings.id}: ZooKeeper's configuration has another id; give --id or COORD_ID")
    with reporting_errors(settings.log_format), errors_as_exit_codes(*EXPECTED_ERRORS):
        log_to_stderr(settings.id, settings.log_level, settings.log_format)
        require_import(settings, [*translation.directories, settings.data])
        if translation.ignored:
            log.info("ignores settings that only tune ZooKeeper or Java: %s", ", ".join(translation.ignored))
        for warning in translation.warnings:
            log.warning("%s", warning)
        warn_of_readable_secrets(settings, config)
        warn_of_misspelled(os.environ)
        for implausible in implausible_settings(settings):
            log.warning("%s; %s", implausible.text, implausible.remedy)
        trio.run(serve_until_signal, settings)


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


def warn_of_readable_secrets(settings: Settings, config: Path | None) -> None:
    """Log a warning for each file with a secret that all users of the machine can read."""
    has_digest = settings.super_digest and not (settings.super_digest_file or os.environ.get("COORD_SUPER_DIGEST"))
    has_peer_secret = settings.peer_secret and not os.environ.get("COORD_PEER_SECRET")
    has_passwords = settings.sasl_passwords and not os.environ.get("COORD_SASL_PASSWORDS")
    for path in (
        config if has_digest or has_peer_secret or has_passwords else None,
        *(settings.super_digest_file, settings.sasl_users, settings.kerberos.keytab, settings.tls.key),
        *(settings.peer_secret_file, settings.peer_tls.key),
    ):
        if path is not None and path.is_file() and path.stat().st_mode & stat.S_IROTH:
            log.warning("%s holds a secret, and all users can read it: run `chmod o-r %s`", path, path)
