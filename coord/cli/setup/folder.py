"""The folder of a cluster, which `coord init` writes on the operator's machine.

    hosts.toml   the list of the members and their addresses, and of the applications' certificates
    ca/          the certificates and keys of the clients' CA and the members' CA
    member-N/    all files that member N needs
    operator/    the operator's profile, with the superuser's password
    apps/NAME/   the profile of an application

The files are readable only by their owner from the moment they are created. A folder or file appears under its final
name only when it is complete and durable, so an interrupted command leaves nothing half written.
"""

import json
import os
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, Literal

import click

from coord.cli.common.exit_codes import ExitCode, Failure, checking_arguments
from coord.cli.setup.certificates import Authority
from coord.platform import IS_UNIX
from coord.platform.files import sync_data, sync_directory, try_to_lock
from coord_client._profiles.file import read_profile

PROFILE: Final = "profile.toml"
CLIENT_CERTIFICATE: Final = "client.pem"
CLIENTS_CA: Final = "clients-ca.pem"

Files = dict[str, bytes]
"""Contents by relative path."""

folder_option: Final = click.option(
    "--folder", type=click.Path(path_type=Path), default="coord-cluster", show_default=True, metavar="FOLDER",
    help="The cluster's folder, with the CAs and the folders of the members, the operator and the applications.",
)  # fmt: skip


def load_authority(folder: Path, name: Literal["clients", "members"]) -> Authority:
    """Read a CA of the cluster. Raises `Failure` or `OSError`."""
    key = folder / "ca" / f"{name}-ca.key"
    if not key.exists():
        raise Failure(f"{key} does not exist: give --folder the folder that `coord init` wrote", ExitCode.NO)
    return Authority.load(key.with_suffix(".pem"), key)


@contextmanager
def locked(folder: Path) -> Iterator[None]:
    """Keep other commands from replacing certificates in the folder, except on Windows. Raises `Failure` or OSError."""
    with open(folder / ".lock", "ab", opener=_open_private) as file:
        if IS_UNIX and not try_to_lock(file.fileno()):
            raise Failure(f"another command is changing {folder}; try again when it has ended", ExitCode.NO)
        yield


def operator_profile(folder: Path) -> Path:
    return folder / "operator" / PROFILE


def read_operator_profile(folder: Path) -> dict[str, Any]:
    """Return the values of the operator's profile. Raises `Failure`."""
    path = operator_profile(folder)
    with checking_arguments():
        profile = read_profile(str(path), _print_warning)
    if not profile.get("servers") or not profile.get("auth"):
        raise Failure(f"{path}: servers or auth is missing; restore the file", ExitCode.USAGE)
    return profile


def _print_warning(text: str) -> None:
    click.echo(f"warning: {text}", err=True)


def encode_toml(settings: Mapping[str, object]) -> bytes:
    """Return a line of TOML for each dotted key. ASCII strings, numbers and lists look the same in JSON and TOML."""
    return "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()).encode()


def encode_profile(servers: str, certificate: str, **extra_keys: object) -> bytes:
    """Return the profile of a client that has a certificate."""
    keys = {"servers": servers, "tls_ca": CLIENTS_CA, "tls_cert": certificate}
    return b"[default]\n" + encode_toml(keys | extra_keys)


def client_files(authority: Authority, name: str, servers: str, **extra_keys: object) -> Files:
    """Return the files of a client with a new identity. `extra_keys` are added to its profile."""
    return {
        PROFILE: encode_profile(servers, CLIENT_CERTIFICATE, **extra_keys),
        CLIENT_CERTIFICATE: authority.issue_for_client(name),
        CLIENTS_CA: authority.own_certificate(),
    }


def refuse_existing(path: Path, remedy: str) -> None:
    """Raise `Failure` if `path` exists, even as a symbolic link without a target."""
    if os.path.lexists(path):
        raise Failure(f"{path} exists already, and was not changed; {remedy}", ExitCode.NO)


def create_folder(path: Path, files: Files) -> None:
    """Create a folder with all its files, or nothing. The caller has checked that `path` does not exist."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with _scratch_beside(path) as scratch:
        folders = {(scratch / name).parent for name in files}
        for folder in folders:
            folder.mkdir(mode=0o700, exist_ok=True)
        for name, content in files.items():
            _write_private(scratch / name, content)
        for folder in folders | {scratch}:
            sync_directory(str(folder))
        rename(scratch, path)  # fails if another process has created a file, a link or a folder with files meanwhile


def replace_file(path: Path, content: bytes) -> None:
    """Replace a file atomically, so that a running process reads either the old or the new content."""
    with _scratch_beside(path) as scratch:
        _write_private(scratch / "new", content)
        rename(scratch / "new", path)


def rename(old: Path, new: Path) -> None:
    """Rename a file or a folder durably."""
    old.replace(new)
    sync_directory(str(new.parent))


@contextmanager
def _scratch_beside(path: Path) -> Iterator[Path]:
    """Yield a new private folder on the file system of `path`. Delete it afterwards, unless it was renamed."""
    scratch = Path(tempfile.mkdtemp(prefix=".incomplete-", dir=path.parent))
    try:
        yield scratch
    except OSError as error:
        raise Failure(
            f"{path} was not written: {error.strerror}; check the disk, and run the command again", ExitCode.NO
        ) from error
    finally:
        shutil.rmtree(scratch, ignore_errors=True)


def _open_private(name: str, flags: int) -> int:
    return os.open(name, flags, 0o600)


def _write_private(path: Path, content: bytes) -> None:
    with open(path, "xb", opener=_open_private) as file:
        file.write(content)
        file.flush()
        sync_data(file.fileno())
