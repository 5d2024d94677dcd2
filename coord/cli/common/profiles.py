"""Profiles: named sets of connection options in `~/.config/coord.toml`.

[production]
servers = "zk1,zk2,zk3"
auth = ["digest:super:password"]
tls_ca = "ca.pem"
"""

import os
import stat
from pathlib import Path
from typing import Any, Final

import click

from coord.cli.common.exit_codes import ExitCode, Failure

DEFAULT_PROFILE: Final = "default"
FILE_KEYS: Final = ("tls_ca", "tls_cert", "tls_key")
KEYS: Final = ("servers", "auth", "default_acl", *FILE_KEYS)


def read_profile(context: click.Context, name: str | None) -> dict[str, Any]:
    """Return the values of a profile, parsed like the command's options of the same names. Raises `Failure`.

    Without a `name`, return the default profile, which need not exist.
    """
    file = Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"), "coord.toml")
    if name is None and not os.path.exists(file):
        return {}
    profiles = _read_file(file)
    if name is not None and name not in profiles:
        raise _invalid(file, f"no profile [{name}]; it has: {', '.join(profiles) or 'none'}")
    name = name or DEFAULT_PROFILE
    values = {}
    for key, value in profiles.get(name, {}).items():
        try:
            values[key] = _parse(context, key, value, file.parent)
        except click.BadParameter as error:
            raise _invalid(file, f"{name}.{key}: {error.message}") from None
    if values.get("auth") and file.stat().st_mode & stat.S_IROTH:
        click.echo(f"warning: all users can read the credentials in {file}: restrict it with chmod 600", err=True)
    return values


def _read_file(file: Path) -> dict[str, dict[str, object]]:
    import tomli  # noqa: PLC0415  (commands start faster without it)

    try:
        profiles = tomli.loads(file.read_text(encoding="utf-8"))
    except OSError as error:
        raise _invalid(file, f"{error.strerror}; profiles are read from this file") from None
    except ValueError as error:
        raise _invalid(file, f"invalid TOML: {error}") from None
    for name, profile in profiles.items():
        if not isinstance(profile, dict):
            raise _invalid(file, f"{name} is outside of a profile; put it below a line such as [{DEFAULT_PROFILE}]")
    return profiles


def _parse(context: click.Context, key: str, value: object, directory: Path) -> Any:
    """Parse one value of a profile. A relative file name is resolved against `directory`."""
    if key not in KEYS:
        raise click.BadParameter(f"unknown key; expected one of {', '.join(KEYS)}")
    option = next(option for option in context.command.params if option.name == key)
    texts = value if option.multiple and isinstance(value, list) else [value]
    if not all(isinstance(text, str) and text and "\0" not in text for text in texts):
        raise click.BadParameter("expected a text in quotes")
    if key in FILE_KEYS:
        return directory / os.path.expanduser(str(value))
    return option.type_cast_value(context, texts if option.multiple else value)


def _invalid(file: Path, reason: str) -> Failure:
    return Failure(f"{file}: {reason}", ExitCode.USAGE)
