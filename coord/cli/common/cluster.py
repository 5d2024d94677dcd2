"""The cluster that a command uses: the options that select it, and one session with it.

    @click.command()
    @cluster_options
    def sync(cluster: ClusterOptions) -> None:
        cluster.run(lambda client: client.sync())

Commands connect only through `ClusterOptions`, so that each connection has the user's TLS settings, and so that the
user's credentials and operator rights are used only at the cluster for which they are meant.
"""

import os
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import wraps
from pathlib import Path
from ssl import SSLContext
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

import anyio
import anyio.to_thread
import click
from click.core import ParameterSource

from coord.cli.common.acl_option import acl_entry
from coord.cli.common.client_tls import client_context
from coord.cli.common.exit_codes import ExitCode, Failure, errors_as_exit_codes
from coord.cli.common.parameters import Parsed
from coord.cli.common.profiles import FILE_KEYS, KEYS, read_profile
from coord.cli.common.suggestions import similar_path
from coord_client import ACL, OPEN_ACL_UNSAFE, Client, connect
from coord_client.four_letter_words import ask, monitor
from coord_client.host_provider import parse_hosts
from coord_client.operators import as_operator
from coord_client.policies import crdt_type
from coord_protocol.address import Address
from coord_protocol.errors import CoordError, LocalProtocolError, NoNode, OperationTimeout

if TYPE_CHECKING:
    from anyio.from_thread import BlockingPortal

DEFAULT_SERVERS: Final = "127.0.0.1:2181"
LOCAL_HOSTS: Final = ("localhost", "127.0.0.1", "::1")
DEFAULT_TIMEOUT: Final = 5.0  # seconds; longer than an election takes, short enough for interactive use
RUOK_TIMEOUT: Final = 0.5  # seconds; a running server answers in a few milliseconds

T = TypeVar("T")


def check_servers(text: str) -> str:
    """Check servers in the form `host:port,host:port/chroot`, and return them unchanged."""
    parse_hosts(text)
    return text


def parse_credentials(text: str) -> tuple[str, str]:
    """Parse `scheme:credentials`. ZooKeeper's scheme is digest:USER:PASSWORD."""
    scheme, colon, credentials = text.partition(":")
    if not scheme or not colon:
        raise ValueError("expected SCHEME:CREDENTIALS, such as digest:user:password")
    return scheme, credentials


_FILE: Final = click.Path(dir_okay=False, readable=False, path_type=Path)
_OPTIONS: Final = (
    click.option(
        "--servers", "--hosts", type=Parsed("HOST:PORT,…[/ROOT]", check_servers, LocalProtocolError),
        envvar="COORD_SERVERS", show_envvar=True,
        help=f"Servers to connect to, by default {DEFAULT_SERVERS}; paths are relative to ROOT, if given.",
    ),
    click.option(
        "--auth", type=Parsed("SCHEME:CREDENTIALS", parse_credentials), multiple=True, envvar="COORD_AUTH",
        show_envvar=True, help="Credentials, such as digest:user:password. `ps` shows them to all users: prefer the "
        "variable, which can hold several, separated by spaces.",
    ),
    click.option(
        "--default-acl", type=acl_entry, multiple=True, envvar="COORD_DEFAULT_ACL", show_envvar=True,
        help="ACL entry for the znodes that commands create without --acl, such as auth::cdrwa; can be repeated.  "
        "[default: world:anyone:cdrwa]",
    ),
    click.option(
        "--tls-ca", type=_FILE, envvar="COORD_TLS_CA", show_envvar=True,
        help="Use TLS, and trust only servers with a certificate of this CA.",
    ),
    click.option(
        "--tls-cert", type=_FILE, envvar="COORD_TLS_CERT", show_envvar=True,
        help="Use TLS with this client certificate. Without --tls-ca, the system's CAs are trusted.",
    ),
    click.option(
        "--tls-key", type=_FILE, envvar="COORD_TLS_KEY", show_envvar=True,
        help="Private key of --tls-cert, if that file does not contain it.",
    ),
    click.option(
        "--profile", metavar="NAME", envvar="COORD_PROFILE", show_envvar=True,
        help="Take servers, credentials, default ACL and TLS files from [NAME] in ~/.config/coord.toml.",
    ),
)  # fmt: skip
_NAMES: Final = (*KEYS, "profile")


class SharedSession(NamedTuple):
    """The session of `coord shell`, and the portal to the thread of its event loop."""

    portal: "BlockingPortal"
    client: Client


@dataclass(frozen=True, slots=True)
class ClusterOptions:
    """The servers that a command uses, and the credentials, TLS settings and timeouts for connecting to them."""

    servers: str
    """Addresses and an optional chroot, in the form `host:port,host:port/chroot`."""

    auth: tuple[tuple[str, str], ...] = field(default=(), repr=False)
    """The user's credentials, each as (scheme, credentials)."""

    timeout: float = DEFAULT_TIMEOUT
    """Timeout in seconds. It applies once to finding a server, and once more to getting the answers."""

    list_timeout: float | None = None
    """Timeout in seconds for reading all pages of a list. It is None (no limit) unless the user gives --timeout,
    because other clients decide how long a list is."""

    default_acl: tuple[ACL, ...] = OPEN_ACL_UNSAFE
    tls: SSLContext | None = None
    environment: Mapping[str, str] = field(default_factory=dict)
    """Environment variables that direct a `coord` command in a child process to the same cluster. They contain no
    password."""

    session: SharedSession | None = None
    """Open session that `run` uses; None outside of `coord shell`."""

    named: tuple[Address, ...] = ()
    """In the result of `at`: the addresses that the user has given. Any other address was learned from a server, and is
    not trusted without a check. Empty in the original options."""

    cluster_ids: set[str | None] = field(default_factory=set, compare=False)
    """Cluster ids that the `named` servers have reported. All results of `at` share this set."""

    @property
    def addresses(self) -> list[Address]:
        return parse_hosts(self.servers)[0]

    @property
    def chroot(self) -> str:
        """Path to which all znode paths are relative, or "" if `servers` has no chroot."""
        return parse_hosts(self.servers)[1]

    def at(self, *addresses: Address) -> "ClusterOptions":
        """Return the options for a separate session with one of these servers, without a chroot."""
        named = self.named or tuple(self.addresses)
        return replace(self, servers=",".join(map(str, addresses)), session=None, named=named)

    @asynccontextmanager
    async def connect(self, **options: Any) -> AsyncIterator[Client]:
        """Open a new session. `options` are passed to `coord_client.connect`."""
        options.setdefault("default_acl", self.default_acl)
        is_learned = bool(self.named) and not set(self.addresses) <= set(self.named)
        async with connect(self.servers, auth=() if is_learned else self.auth, tls=self.tls, **options) as client:
            if is_learned:
                await self._trust_if_same_cluster(client)
            elif self.named and self.auth:
                with suppress(CoordError):  # a plain ZooKeeper has no status, and names no other servers
                    self.cluster_ids.add((await client.status()).cluster_id)
            yield client

    async def _trust_if_same_cluster(self, client: Client) -> None:
        """Give the user's credentials and operator rights to a session at a learned address, if the server belongs to
        the user's cluster.

        A member may advertise an address, such as 127.0.0.1, that leads to another cluster on this machine. So the
        credentials are sent only if the server reports the cluster id of a named server.

        A hostile named server could make another server report that id, but it has received the credentials already. It
        does not have the user's operator rights. So the operator socket is used only if the learned server also lists a
        named server as a member.
        """
        status = await client.status()
        members = {member.client for member in status.members.values()}
        client.may_use_operator_socket = not members.isdisjoint(map(str, self.named))
        if status.cluster_id in self.cluster_ids:
            for scheme, credentials in self.auth:
                await client.add_auth(scheme, credentials)

    async def is_up(self, address: Address) -> bool:
        """Return whether a server runs at `address`.

        This asks with the four-letter word `ruok`, because a server without a leader accepts no sessions.
        """
        question = (str(address), "ruok", RUOK_TIMEOUT, self.tls)
        try:
            return await anyio.to_thread.run_sync(ask, *question, abandon_on_cancel=True) == "imok"
        except OSError:
            return False

    async def monitor(self, address: Address, timeout: float) -> dict[str, str]:
        """Return a server's values of `mntr`. Raises `OSError` if it accepts no connection."""
        return await anyio.to_thread.run_sync(monitor, str(address), timeout, self.tls, abandon_on_cancel=True)

    def run(
        self,
        work: Callable[[Client], Awaitable[T]],
        *,
        writes: bool = False,
        endless: bool = False,
        is_list: bool = False,
        read_only: bool = False,
        reads: str | None = None,
        or_as_operator: bool = False,
    ) -> T:
        """Call `work` with a client and return its result. Raises `Failure` instead of `CoordError`.

        `writes`: the work writes, so the message of a connection error says whether the write may have happened.
        `endless`: the work has no timeout. Finding a server still has one.
        `is_list`: the work reads a list of any length, so `list_timeout` applies instead of `timeout`.
        `read_only`: a server without a quorum may be used.
        `reads`: the path that the work reads. A server without a quorum is used if this path is in a CRDT subtree.
        `or_as_operator`: if an ACL forbids the work, the work is repeated on the server's operator socket.
        """

        async def in_session(client: Client) -> T:
            try:
                with anyio.move_on_after(None if endless else self.list_timeout if is_list else self.timeout):
                    return await (as_operator(client, work) if or_as_operator else work(client))
            except NoNode as error:
                if similar := await similar_path(client, error.path):
                    raise Failure(f"{error}; did you mean {similar}?", ExitCode.NO) from None
                raise
            raise OperationTimeout(f"{self.servers}: no answer in {self.timeout:g} s")

        async def in_new_session() -> T:
            if reads is not None:
                async with self.connect(connect_timeout=self.timeout, read_only=True) as client:
                    if await _may_read(client, reads, self.timeout):
                        return await in_session(client)
            async with self.connect(connect_timeout=self.timeout, read_only=read_only) as client:
                return await in_session(client)

        with errors_as_exit_codes(writes=writes):
            if self.session is None:
                # A command that needs trio has already imported it. The other commands start 55 ms sooner on asyncio.
                return anyio.run(in_new_session, backend="trio" if "trio" in sys.modules else "asyncio")
            task = self.session.portal.start_task_soon(in_session, self.session.client)
            try:
                return task.result()
            finally:
                task.cancel()  # after Ctrl-C, the task would keep running in the shell's event loop


async def _may_read(client: Client, path: str, timeout: float) -> bool:
    """Return whether the server of a client that accepts read-only servers may answer the reads of `path`."""
    if not client.is_read_only:
        client.require_quorum()  # plain reads must not become stale after a reconnection
        return True
    with anyio.move_on_after(timeout):
        return await crdt_type(client, path) is not None
    return False


def cluster_of(context: click.Context) -> ClusterOptions:
    """Return the `ClusterOptions` of a command. Raises `Failure`.

    The command line takes precedence over the environment variables, and the variables over the profile. Inside
    `coord shell`, the result is the shell's options.
    """
    typed = [name for name in _NAMES if context.get_parameter_source(name) is ParameterSource.COMMANDLINE]
    if (shell := context.find_object(ClusterOptions)) is not None:
        if typed:
            option = typed[0].replace("_", "-")
            raise Failure(f"the shell has one session: give --{option} to `coord shell` itself", ExitCode.USAGE)
        return shell
    # With `--profile staging`, a forgotten COORD_SERVERS must not direct the command to production.
    used = typed if "profile" in typed else _NAMES
    given = {name: context.params[name] for name in used if context.params.get(name)}
    profile = read_profile(context, context.params.get("profile"))
    if "profile" not in given and _is_elsewhere(given.get("servers"), profile.get("servers")):
        _refuse_downgrade(given, profile)
        profile = {}
    values: dict[str, Any] = {"servers": DEFAULT_SERVERS} | profile | given
    stray = _stray_sources(values["servers"], typed, given, profile)
    source = "auth" if "auth" in given else "profile"
    if source in stray and "auth" not in typed and values.pop("auth", ()):
        click.echo(
            f"warning: the credentials are meant for {stray[source]}, and are not sent to {values['servers']}; to send"
            " them there, set both COORD_SERVERS and COORD_AUTH",
            err=True,
        )
    ignored = [variable for name in _NAMES if name not in used and (variable := _variable(name)) in os.environ]
    passed_on = {
        _variable(name): os.path.abspath(value) if name in FILE_KEYS else value
        for name, value in values.items()
        if name not in ("auth", "default_acl")  # an ACL entry with the scheme `auth` needs the credentials
    }
    # A child process gets our servers, so it must not inherit credentials that are meant for other servers.
    withheld = [_variable(name) for name in stray]
    return ClusterOptions(
        values["servers"],
        values.get("auth", ()),
        default_acl=values.get("default_acl") or OPEN_ACL_UNSAFE,
        tls=client_context(values.get("tls_ca"), values.get("tls_cert"), values.get("tls_key")),
        environment=dict.fromkeys(ignored, "") | passed_on | dict.fromkeys(withheld, ""),
    )


def _stray_sources(
    servers: str, typed: Collection[str], given: Mapping[str, Any], profile: Mapping[str, Any]
) -> dict[str, str]:
    """Return the sources of credentials that must not be sent to `servers`, each with the servers that it is meant for.

    The sources are "auth" for COORD_AUTH, and "profile" for the profile's `auth`. A source that is meant for no
    particular servers ("") may be sent to any server.
    """
    # --profile on the command line turns the variables off.
    variable_servers = "" if "profile" in typed else os.environ.get(_variable("servers"), "")
    profile_servers = profile.get("servers", "")

    meant_for = {"auth": variable_servers or profile_servers}
    if "auth" in profile:
        if profile_servers:
            meant_for["profile"] = profile_servers
        elif "profile" in given:  # the user has named the profile
            meant_for["profile"] = variable_servers
        else:  # the profile is [default]
            meant_for["profile"] = DEFAULT_SERVERS
    return {source: meant for source, meant in meant_for.items() if _is_elsewhere(servers, meant)}


def _variable(name: str) -> str:
    return f"COORD_{name.upper()}"


def _is_elsewhere(servers: str | None, meant: str | None) -> bool:
    """Return whether `servers` contains an address that is not in `meant`. Return False if either list is missing."""
    if not servers or not meant:
        return False
    try:
        return not set(parse_hosts(servers)[0]) <= set(parse_hosts(meant)[0])
    except LocalProtocolError:  # COORD_SERVERS is invalid, and was not checked because --servers is given
        return True


def _refuse_downgrade(given: Mapping[str, Any], profile: Mapping[str, Any]) -> None:
    """Raise `Failure` if credentials would leave this machine as plain text because the profile is not used."""
    loses_tls = profile.keys() & FILE_KEYS and not given.keys() & FILE_KEYS
    if loses_tls and "auth" in given and any(host not in LOCAL_HOSTS for host, _ in parse_hosts(given["servers"])[0]):
        raise Failure(
            f"{given['servers']} is not in the profile [default], and would get the credentials without TLS;"
            " give --tls-ca, or --profile with the name of a profile for it",
            ExitCode.USAGE,
        )


def connection_options(command: Callable[..., T]) -> Callable[..., T]:
    """Add --servers, --auth and the other `_OPTIONS`. The command gets a `ClusterOptions` as its first argument."""

    @wraps(command)
    def with_cluster(*args: Any, **kwargs: Any) -> T:
        others = {name: value for name, value in kwargs.items() if name not in _NAMES}
        return command(cluster_of(click.get_current_context()), *args, **others)

    for option in reversed(_OPTIONS):
        option(with_cluster)
    return with_cluster


def cluster_options(command: Callable[..., T]) -> Callable[..., T]:
    """Add the options of `connection_options` and --timeout to a command that calls `ClusterOptions.run`."""

    @connection_options
    @click.option(
        "--timeout", type=click.FloatRange(min=0, min_open=True),
        help=f"Seconds to find a server, and again to get the answers.  [default: {DEFAULT_TIMEOUT:g}; none for lists]",
    )  # fmt: skip
    @wraps(command)
    def with_timeout(cluster: ClusterOptions, *args: Any, timeout: float | None, **kwargs: Any) -> T:
        return command(
            cluster if timeout is None else replace(cluster, timeout=timeout, list_timeout=timeout), *args, **kwargs
        )

    return with_timeout


json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")
