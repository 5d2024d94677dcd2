"""The choice between a caller's explicit options, the environment variables and a profile.

An explicit option takes precedence over its variable, and a variable over the profile. Credentials are sent only to the
servers for which they are meant.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from coord_client._profiles.file import is_file_name, read_profile
from coord_client._profiles.values import FILE_KEYS, KEYS, LIST_KEYS, parse_option
from coord_client.renewal import Renewable, read_tls_files
from coord_protocol.address import parse_hosts
from coord_protocol.records import ACL, OPEN_ACL_UNSAFE

if TYPE_CHECKING:
    from ssl import SSLContext

DEFAULT_SERVERS: Final = "127.0.0.1:2181"
LOCAL_HOSTS: Final = ("localhost", "127.0.0.1", "::1")
OPTIONS: Final = (*KEYS, "profile")


@dataclass(frozen=True, slots=True)
class ConnectSettings:
    """The chosen options of a connection."""

    servers: str
    auth: tuple[tuple[str, str], ...] = field(repr=False)
    default_acl: tuple[ACL, ...]
    tls: Renewable[SSLContext] | None
    """Context for the chosen TLS files; None without such files."""
    environment: Mapping[str, str]
    """Environment variables that direct a child process to the same cluster. They contain no password."""
    renewable_auth: Renewable[tuple[tuple[str, str], ...]] | None = None
    """The current version of `auth` if it comes from a profile; otherwise None."""


def choose_settings(
    explicit: Mapping[str, Any],
    *,
    warn: Callable[[str], None],
    spell: Callable[[str], str] = str,
    has_tls: bool = False,
) -> ConnectSettings:
    """Complete the `explicit` options, which are parsed values of `OPTIONS`. Raises `ValueError`.

    `warn` is called with the text of each warning. `spell` converts an option's key to its name in messages. `has_tls`:
    the caller uses TLS even without TLS files.
    """
    # With an explicit profile for staging, a forgotten COORD_SERVERS must not direct the client to production.
    used = tuple(explicit) if "profile" in explicit else OPTIONS
    given = {name: value for name in used if (value := explicit[name] if name in explicit else _read_variable(name))}
    if is_file_name(given.get("profile", "")):  # the program, or a child process, may change its directory
        given["profile"] = os.path.abspath(os.path.expanduser(given["profile"]))
    profile = read_profile(given.get("profile"), warn)
    if "profile" not in given and _is_elsewhere(given.get("servers"), profile.get("servers")):
        if not has_tls:
            _refuse_downgrade(given, profile, spell)
        profile = {}
    values: dict[str, Any] = {"servers": DEFAULT_SERVERS} | profile | given
    stray = _stray_sources(values["servers"], explicit, given, profile)
    source = "auth" if "auth" in given else "profile"
    if source in stray and "auth" not in explicit and values.pop("auth", ()):
        warn(
            f"the credentials are meant for {stray[source]}, and are not sent to {values['servers']}; to send them"
            " there, set both COORD_SERVERS and COORD_AUTH, and pass no profile"
        )
    ignored = [variable for name in OPTIONS if name not in used and (variable := _variable(name)) in os.environ]
    passed_on = {
        _variable(name): os.path.abspath(value) if name in FILE_KEYS else value
        for name, value in values.items()
        if name not in ("auth", "default_acl")  # an ACL entry with the scheme `auth` needs the credentials
    }
    # A child process gets our servers, so it must not inherit credentials that are meant for other servers.
    withheld = [_variable(name) for name in stray]
    files = values.get("tls_ca"), values.get("tls_cert"), values.get("tls_key")
    has_auth_of_profile = values.get("auth") and "auth" not in given
    read_auth = partial(_read_auth, given.get("profile"), profile.get("servers"))
    return ConnectSettings(
        values["servers"],
        values.get("auth", ()),
        values.get("default_acl") or OPEN_ACL_UNSAFE,
        read_tls_files(*files, spell=spell, warn=warn) if any(files) else None,
        dict.fromkeys(ignored, "") | passed_on | dict.fromkeys(withheld, ""),
        Renewable("the profile's credentials", read_auth, warn=warn) if has_auth_of_profile else None,
    )


def _read_auth(name: str | None, servers: str | None) -> tuple[tuple[str, str], ...]:
    """Return the current credentials of a profile that had `servers`. Raises `ValueError`."""
    profile = read_profile(name, lambda warning: None)  # `choose_settings` has shown the warnings
    if not profile.get("auth") or profile.get("servers") != servers:
        raise ValueError("the profile now has other servers, or no credentials; restart this program to use it")
    return tuple(profile["auth"])


def _read_variable(name: str) -> Any:
    """Return the parsed value of an option's variable; None if the variable is empty or not set."""
    text = os.environ.get(_variable(name))
    return parse_option(name, text.split() if name in LIST_KEYS else [text], _variable(name)) if text else None


def _stray_sources(
    servers: str, explicit: Collection[str], given: Mapping[str, Any], profile: Mapping[str, Any]
) -> dict[str, str]:
    """Return the sources of credentials that must not be sent to `servers`, each with the servers that it is meant for.

    The sources are "auth" for COORD_AUTH, and "profile" for the profile's `auth`. A source that is meant for no
    particular servers ("") may be sent to any server.
    """
    # A profile that the caller names turns the variables off.
    variable_servers = "" if "profile" in explicit else os.environ.get(_variable("servers"), "")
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
    except ValueError:  # COORD_SERVERS is invalid, and was not checked because the caller has given servers
        return True


def _refuse_downgrade(given: Mapping[str, Any], profile: Mapping[str, Any], spell: Callable[[str], str]) -> None:
    """Raise an error if credentials would leave this machine as plain text because the profile is not used."""
    loses_tls = profile.keys() & FILE_KEYS and not given.keys() & FILE_KEYS
    if loses_tls and "auth" in given and any(host not in LOCAL_HOSTS for host, _ in parse_hosts(given["servers"])[0]):
        raise ValueError(
            f"{given['servers']} is not in the profile [default], and would get the credentials without TLS;"
            f" give {spell('tls_ca')}, or {spell('profile')} with the name of a profile for it"
        )
