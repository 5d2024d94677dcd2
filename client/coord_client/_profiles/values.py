"""The options that a command line, an environment variable or a profile can set, and the parsers of their texts."""

import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from coord_client._session.connecting.sasl import check_login
from coord_protocol.acls import PERMISSION_LETTERS, format_permissions
from coord_protocol.address import parse_hosts
from coord_protocol.records import ACL
from coord_protocol.requests import SASL_SCHEMES

TLS_FILE_KEYS: Final = ("tls_ca", "tls_cert", "tls_key")
LIST_KEYS: Final = ("auth", "default_acl")
KEYS: Final = ("servers", *LIST_KEYS, *TLS_FILE_KEYS)

_USER_AND_HASH: Final = re.compile(r"[^:]*:[A-Za-z0-9+/]{27}=")
"""Matches USER:HASH, where HASH is a SHA-1 hash in base64. An ACL with a plain password in place of the hash would lock
out all clients."""


def parse_acl(text: str) -> ACL:
    """Parse an ACL entry. Its id may contain colons.

    Raises `ValueError`. The message does not repeat `text`, which may contain a password.

    >>> parse_acl("ip:10.0.0.0/8:rw")
    ACL(perms=3, scheme='ip', id='10.0.0.0/8')
    """
    match = re.fullmatch("([^:]+):(.*):([cdrwa]*)", text, re.DOTALL)
    if match is None:
        raise ValueError("expected SCHEME:ID:PERMISSIONS with permissions of cdrwa, like world:anyone:r")
    scheme, name, letters = match.groups()
    if scheme == "digest" and not _USER_AND_HASH.fullmatch(name):
        raise ValueError(
            "expected digest:USER:HASH:PERMISSIONS; use auth::PERMISSIONS with --auth"
            " digest:USER:PASSWORD, or make USER:HASH with `coord acl digest USER`"
        )

    permissions = 0
    for letter in letters:
        permissions |= PERMISSION_LETTERS[letter]
    return ACL(permissions, scheme, name)


def format_acl(acl: ACL) -> str:
    """Format an entry as ZooKeeper's shell does.

    >>> format_acl(ACL(31, "world", "anyone")), format_acl(ACL(3, "ip", "10.0.0.0/8"))
    ('world:anyone:cdrwa', 'ip:10.0.0.0/8:rw')
    """
    return f"{acl.scheme}:{acl.id}:{format_permissions(acl.perms)}"


def split_acl(text: str) -> list[str]:
    """Split the value of COORD_DEFAULT_ACL into its entries. An id, such as a certificate's subject, may have spaces.

    >>> split_acl(" x509:CN=Ann Lee:cdrwa  world:anyone:r invalid")
    ['x509:CN=Ann Lee:cdrwa', 'world:anyone:r', 'invalid']
    """
    return re.findall(r"[^:\s]+:.*?:[cdrwa]*(?!\S)|\S+", text)


def check_servers(text: str) -> str:
    """Check servers in the form `host:port,host:port/chroot`, and return them unchanged."""
    if _is_path(text):
        raise ValueError(
            f"{text!r} is a path, not a list of servers such as zk1:2181,zk2:2181; pass a profile's file with"
            " `profile=`, --profile or COORD_PROFILE"
        )
    parse_hosts(text)
    return text


def _is_path(servers: object) -> bool:
    if not isinstance(servers, str):
        return isinstance(servers, os.PathLike)
    # "zk1/app.toml" is also a server with a chroot, so the file must exist.
    is_file = servers.endswith(".toml") and os.path.isfile(servers)
    is_folder = "/" in servers and os.path.isfile(os.path.join(servers, "profile.toml"))
    return servers.startswith(("/", ".", "~")) or is_file or is_folder


def parse_credentials(text: str) -> tuple[str, str]:
    """Parse `scheme:credentials`. ZooKeeper's scheme is digest:USER:PASSWORD."""
    scheme, colon, credentials = text.partition(":")
    if not scheme or not colon:
        raise ValueError(
            "expected SCHEME:CREDENTIALS, such as digest:USER:PASSWORD, sasl:USER:PASSWORD or kerberos:zookeeper"
        )
    if scheme in SASL_SCHEMES:
        check_login(scheme, credentials.encode(errors="surrogateescape"))
    return scheme, credentials


_PARSERS: Final[dict[str, Callable[[str], Any]]] = {
    "servers": check_servers,
    "auth": parse_credentials,
    "default_acl": parse_acl,
    "profile": str,
    **dict.fromkeys(TLS_FILE_KEYS, Path),
}


def parse_option(key: str, texts: list[str], source: str) -> Any:
    """Parse the value of an option. An option in `LIST_KEYS` gives a tuple; any other option has exactly one text.

    Raises `ValueError`, whose message begins with `source`.
    """
    parse = _PARSERS[key]
    try:
        values = tuple(parse(text) for text in texts)
    except ValueError as error:
        raise ValueError(f"{source}: {error}") from None
    return values if key in LIST_KEYS else values[0]
