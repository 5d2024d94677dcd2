"""`coord renew`: write the certificates and the addresses in the folder of a cluster from its list of hosts."""

import os
import re
from collections.abc import Mapping
from datetime import timedelta
from pathlib import Path

import click

from coord.cli.common.exit_codes import errors_as_exit_codes
from coord.cli.common.parameters import Duration
from coord.cli.setup.certificates import CA_LIFETIME, LIFETIME
from coord.cli.setup.folder import PROFILE, folder_option, load_authority, locked, operator_profile, replace_file, toml
from coord.cli.setup.hosts import HOSTS, Hosts


@click.command()
@folder_option
@click.option(
    "--valid-for", type=Duration(min=1, max=int(CA_LIFETIME.total_seconds())), default=f"{LIFETIME.days}d",
    show_default=True, help="Time until the new certificates of members and clients expire.",
)  # fmt: skip
def renew(*, folder: Path, valid_for: float) -> None:
    """Renew the certificates of `coord init` and `coord app`, and print the names of the changed files.

    Copy these files to the members and the applications, which read them without a restart. The identities stay the
    same, and old and new certificates work together. The old certificates stay valid until they expire.

    The members' certificates get the names in FOLDER/hosts.toml. After a change of that list, the command also writes
    the new addresses into the members' settings, and into each profile that does not begin with an alias.

    The command uses no server, so it also works after the certificates have expired.
    """
    lifetime = timedelta(seconds=valid_for)
    with errors_as_exit_codes(OSError):
        clients, members = load_authority(folder, "clients"), load_authority(folder, "members")
        with locked(folder):
            hosts = Hosts.read(folder)
            names = {folder / f"member-{member}": hosts.names_of(member) for member in hosts.members}
            for file in sorted([*folder.glob("[!.]*/*.pem"), *folder.glob("apps/[!.]*/*.pem")]):
                target, own = Path(os.path.realpath(file)), names.get(file.parent, [])
                if file.parent.parent == folder and file.parent.name.startswith("member-") and not own:
                    click.echo(f"warning: {file} was not renewed, because {HOSTS} does not list its member", err=True)
                elif _is_readable(target) and (
                    new := clients.renew(target, lifetime, own) or members.renew(target, lifetime, own)
                ):
                    replace_file(target, new)
                    click.echo(file)
                else:
                    reason = "it is not a readable certificate of this cluster's CAs with its key"
                    click.echo(f"warning: {file} was not renewed, because {reason}", err=True)
            _write_addresses(folder, hosts)
    copy = f"copy these files to the hosts that use their folders; those in {folder / 'ca'} stay here"
    restart = "restart only a member whose address has changed, and programs that use another client than coord's"
    click.echo(f"next: {copy}\nnext: coord reloads certificates by itself; {restart}", err=True)


def _is_readable(file: Path) -> bool:
    return os.access(file, os.R_OK) and file.is_file()


def _write_addresses(folder: Path, hosts: Hosts) -> None:
    """Update the addresses in settings and profiles.

    The setting `members` keeps its ids, because they decide which members must run to found a cluster. A member that
    has not moved keeps the addresses on which it listens, which the operator may have restricted.
    """
    for member, address in hosts.members.items():
        own = folder / f"member-{member}"
        has_moved = _servers_in(own / PROFILE) not in ("", str(address))
        _set_keys(own / "coord.toml", hosts.peer_settings() | (hosts.listening_settings(member) if has_moved else {}))
        _set_keys(own / PROFILE, {"servers": str(address)})
    for profile in operator_profile(folder), *sorted(folder.glob(f"apps/[!.]*/{PROFILE}")):
        servers, slash, chroot = _servers_in(profile).partition("/")
        if not servers:
            click.echo(f"warning: {profile} was not updated, because it has no readable line `servers`", err=True)
        elif servers.split(",")[0].rsplit(":", 1)[0].strip("[]") not in hosts.aliases:
            _set_keys(profile, {"servers": hosts.servers + slash + chroot})


def _servers_in(profile: Path) -> str:
    """Return the first value of `servers` in a file; "" if the file is unreadable, or lacks the key."""
    found = re.search(rb'(?m)^servers = "([ -~]*?)"', profile.read_bytes()) if _is_readable(profile) else None
    return found[1].decode() if found else ""


def _set_keys(file: Path, values: Mapping[str, str]) -> None:
    """Replace the first line of each key that a file has, and print the file's name if that changes it."""
    old = new = file.read_bytes() if file.is_file() else b""
    for key, value in values.items():
        if found := re.search(rf'(?m)^{re.escape(key)} = ".*?"'.encode(), new):
            new = new[: found.start()] + toml({key: value}).rstrip() + new[found.end() :]
    if new != old:
        replace_file(file.resolve(), new)
        click.echo(file)
