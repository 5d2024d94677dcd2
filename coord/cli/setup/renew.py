"""`coord renew`: renew the certificates in a cluster's folder, and update its addresses from the list of hosts."""

import os
import re
from collections.abc import Mapping, Sequence
from datetime import timedelta
from pathlib import Path
from typing import Final

import click

from coord.cli.common.exit_codes import ExitCode, Failure, errors_as_exit_codes
from coord.cli.common.parameters import Duration
from coord.cli.setup.certificates import CA_LIFETIME, LIFETIME, Authority, read_issuer
from coord.cli.setup.folder import (
    CLIENT_CERTIFICATE,
    CLIENTS_CA,
    PROFILE,
    encode_toml,
    folder_option,
    load_authority,
    locked,
    operator_profile,
    replace_file,
)
from coord.cli.setup.hosts import HOSTS, Hosts
from coord.cli.setup.subjects import record_unlisted
from coord_protocol.text_files import read_bytes

_CA_FILES: Final = (CLIENTS_CA, "members-ca.pem")
_MEMBER_FILES: Final = ("server.pem", "peer.pem", *_CA_FILES)
_CLIENT_FILES: Final = (CLIENT_CERTIFICATE, CLIENTS_CA)


@click.command()
@folder_option
@click.option(
    "--valid-for", type=Duration(min=1, max=int(CA_LIFETIME.total_seconds())), default=f"{LIFETIME.days}d",
    show_default=True, help="Time until the new certificates of members and clients expire.",
)  # fmt: skip
def renew(*, folder: Path, valid_for: float) -> None:
    """Renew the certificates created by `coord init` and `coord app`, and print the names of the changed files.

    Copy these files to the members and the applications, which pick them up without a restart. The identities stay the
    same, and old and new certificates work together. The old certificates stay valid until they expire.

    The members' certificates get the names in FOLDER/hosts.toml. If that list has changed, the command also writes the
    new addresses into the members' settings, and into each profile whose first server is not an alias.

    The command contacts no server, so it also works after the certificates have expired.

    If a certificate of a member, the operator or an application is damaged, unreadable or missing, the command renews
    the others, and exits with 1. Certificates of other CAs, and further files, cause only a warning.
    """
    lifetime = timedelta(seconds=valid_for)
    with errors_as_exit_codes(OSError):
        authorities = [load_authority(folder, "clients"), load_authority(folder, "members")]
        with locked(folder):
            hosts = Hosts.read(folder)
            renewed = _renew_certificates(folder, hosts, authorities, lifetime)
            skipped = [file for file in _list_own_files(folder, hosts) if file not in renewed]
            damaged = [file for file in skipped if _is_damaged(file, authorities)]
            _update_members(folder, hosts)
            _update_client_profiles(folder, hosts)
            if record_unlisted(folder, hosts):
                click.echo(folder / HOSTS)

    copy = f"copy these files to the hosts that use their folders; those in {folder / 'ca'} stay here"
    restart = "restart only a member whose address has changed, and programs that do not use coord's client"
    click.echo(f"next: {copy}\nnext: coord reloads certificates by itself; {restart}", err=True)
    if damaged:
        remedy = "restore these files or their permissions, and renew again; for an application, run `coord app rekey`"
        raise Failure(f"not renewed: {', '.join(map(str, damaged))}; {remedy}", ExitCode.NO)


def _renew_certificates(folder: Path, hosts: Hosts, authorities: Sequence[Authority], lifetime: timedelta) -> set[Path]:
    """Renew all certificates in the folder. Print and return the renewed files, and warn about the others."""
    renewed = set()
    names_by_folder = {folder / f"member-{member}": hosts.certificate_names(member) for member in hosts.members}
    files = [*folder.glob("[!.]*/*.pem"), *folder.glob("apps/[!.]*/*.pem")]  # scratch folders start with a dot
    for file in sorted(files):
        host_names = names_by_folder.get(file.parent, [])
        belongs_to_member = file.parent.parent == folder and file.parent.name.startswith("member-")
        if belongs_to_member and not host_names:
            click.echo(f"warning: {file} was not renewed, because {HOSTS} does not list its member", err=True)
            continue

        target = Path(os.path.realpath(file))
        content = _reissue(target, authorities, lifetime, host_names)
        if content is None:
            reason = "it is not a readable certificate of this cluster's CAs with its key"
            click.echo(f"warning: {file} was not renewed, because {reason}", err=True)
        else:
            replace_file(target, content)
            click.echo(file)
            renewed.add(file)
    return renewed


def _list_own_files(folder: Path, hosts: Hosts) -> list[Path]:
    """Return the certificates that `coord init` and `coord app` write, for the members that are still listed."""
    files = [folder / f"member-{member}" / name for member in hosts.members for name in _MEMBER_FILES]
    for client_folder in operator_profile(folder).parent, *sorted(folder.glob("apps/[!.]*")):
        files += [client_folder / name for name in _CLIENT_FILES]
    return files


def _is_damaged(file: Path, authorities: Sequence[Authority]) -> bool:
    """Return whether one of `_list_own_files` was skipped because of damage, and not by the operator's choice."""
    if not os.path.lexists(file):
        return _is_needed(file)
    issuer = read_issuer(file)
    if issuer is None:
        return True

    # The operator may have installed a certificate of another CA, or added a second CA to a file of CAs.
    return file.name not in _CA_FILES and any(issuer == authority.name for authority in authorities)


def _is_needed(file: Path) -> bool:
    """Return whether the settings or the profile beside a missing file name that file, or cannot be looked at."""
    folder = file.parent
    if os.path.isdir(folder) and not os.access(folder, os.X_OK):
        return True
    documents = [folder / name for name in ("coord.toml", PROFILE) if _is_readable(folder / name)]
    return any(f'"{file.name}"'.encode() in read_bytes(document) for document in documents)


def _reissue(
    file: Path, authorities: Sequence[Authority], lifetime: timedelta, host_names: Sequence[str]
) -> bytes | None:
    """Return the new content of a certificate's file; None if it is unreadable, or if no CA can renew it."""
    if not _is_readable(file):
        return None
    for authority in authorities:
        content = authority.renew(file, lifetime, host_names)
        if content is not None:
            return content
    return None


def _is_readable(file: Path) -> bool:
    return os.access(file, os.R_OK) and file.is_file()


def _update_members(folder: Path, hosts: Hosts) -> None:
    """Update the addresses in the members' settings and profiles.

    The setting `members` keeps its ids, because they decide which members must run to bootstrap a cluster. A member
    that has not moved keeps its listening addresses, which the operator may have restricted.
    """
    for member, address in hosts.members.items():
        member_folder = folder / f"member-{member}"
        old_address = _read_servers(member_folder / PROFILE)
        has_moved = old_address is not None and old_address != str(address)

        settings = hosts.peer_settings()
        if has_moved:
            settings |= hosts.listening_settings(member)
        _set_keys(member_folder / "coord.toml", settings)
        _set_keys(member_folder / PROFILE, {"servers": str(address)})


def _update_client_profiles(folder: Path, hosts: Hosts) -> None:
    """Update the servers in the operator's and the applications' profiles, unless the first server is an alias."""
    app_profiles = sorted(folder.glob(f"apps/[!.]*/{PROFILE}"))
    for profile in [operator_profile(folder), *app_profiles]:
        value = _read_servers(profile) or ""
        servers, slash, chroot = value.partition("/")
        if not servers:
            click.echo(f"warning: {profile} was not updated, because it has no readable line `servers`", err=True)
        elif _first_host(servers) not in hosts.aliases:
            _set_keys(profile, {"servers": hosts.servers + slash + chroot})


def _first_host(servers: str) -> str:
    """Return the host of the first address in a list such as `[fd00::1]:2181,zk2:2181`."""
    first_address = servers.split(",", maxsplit=1)[0]
    host = first_address.rsplit(":", 1)[0]
    return host.strip("[]")


def _read_servers(profile: Path) -> str | None:
    """Return the first value of `servers` in a file; None if the file is unreadable, or has no such value."""
    if not _is_readable(profile):
        return None
    match = re.search(rb'(?m)^servers = "([ -~]*?)"', read_bytes(profile))  # printable ASCII
    if match is None or not match[1]:
        return None
    return match[1].decode()


def _set_keys(file: Path, values: Mapping[str, str]) -> None:
    """Replace the first value of each key that the file already has, and print the file's name if that changes it."""
    if not file.is_file():
        return

    old_content = read_bytes(file)
    content = old_content
    for key, value in values.items():
        pattern = rf'(?m)(?:^|(?<=^\xef\xbb\xbf)){re.escape(key)} = ".*?"'  # a byte order mark may begin the first line
        match = re.search(pattern.encode(), content)
        if match is not None:
            assignment = encode_toml({key: value}).rstrip()
            content = content[: match.start()] + assignment + content[match.end() :]

    if content != old_content:
        replace_file(file.resolve(), content)
        click.echo(file)
