"""Profiles: named sets of connection options in `~/.config/coord.toml`, or the table [default] of another file.

[production]
servers = "zk1,zk2,zk3"
auth = ["digest:super:password"]
tls_ca = "ca.pem"
"""

import os
import stat
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from coord_client._profiles.values import KEYS, LIST_KEYS, TLS_FILE_KEYS, parse_option
from coord_protocol.text_files import NotUtf8, read_toml

DEFAULT_PROFILE: Final = "default"


def is_file_name(name: str) -> bool:
    """Return whether the name of a profile is the path of a file.

    >>> [is_file_name(name) for name in ("production", "shop.toml", "/etc/shop/profile")]
    [False, True, True]
    """
    return name.endswith(".toml") or bool(os.path.dirname(name))


def read_profile(name: str | None, warn: Callable[[str], None]) -> dict[str, Any]:
    """Return the parsed values of a profile. Raises `ValueError`.

    Without a `name`, return the default profile, which need not exist. If `name` is the path of a file, return that
    file's default profile.
    """
    given = name
    if name is not None and is_file_name(name):
        file = Path(name)
        name = DEFAULT_PROFILE
    else:
        config_directory = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
        file = Path(config_directory, "coord.toml")

    if name is None and not os.path.exists(file):
        return {}
    try:
        profiles = _read_file(file)
        if name is not None and name not in profiles:
            raise ValueError(f"{file}: no profile [{name}]; it has: {', '.join(profiles) or 'none'}")
    except ValueError as error:
        if given is None or not os.path.isdir(given):
            raise
        advice = f"{given} is a folder; name a profile's file, such as {_suggest_file(given)}"
        raise ValueError(advice if is_file_name(given) else f"{error}; {advice}") from None

    name = name or DEFAULT_PROFILE
    profile = profiles.get(name, {})
    values = {key: _parse_value(file, name, key, value) for key, value in profile.items()}
    if values.get("auth") and _is_world_readable(file):
        warn(f"all users can read the credentials in {file}: restrict it with chmod 600")
    return values


def _suggest_file(folder: str) -> Path | str:
    """Return the profile that `coord init` or `coord app add` has written to this folder, or else a pattern."""
    file = Path(folder, "profile.toml")
    return file if os.path.isfile(file) else "coord-cluster/apps/NAME/profile.toml"


def _is_world_readable(file: Path) -> bool:
    if os.name == "nt":  # Windows reports each file as readable and writable by all users, whatever its ACL is
        return False
    return bool(file.stat().st_mode & stat.S_IROTH)


def _read_file(file: Path) -> dict[str, dict[str, object]]:
    try:
        profiles = read_toml(file, tomllib.loads)
    except OSError as error:
        raise ValueError(f"{file}: {error.strerror}; profiles are read from this file") from None
    except NotUtf8 as error:
        raise ValueError(f"{file}: {error}") from None
    except ValueError as error:
        raise ValueError(f"{file}: invalid TOML: {error}") from None
    for name, profile in profiles.items():
        if not isinstance(profile, dict):
            raise ValueError(f"{file}: {name} is outside of a profile; put it below a line such as [{DEFAULT_PROFILE}]")
    return profiles


def _parse_value(file: Path, name: str, key: str, value: Any) -> Any:
    """Parse one value of the profile `name`. A relative file name is resolved against the directory of `file`."""
    source = f"{file}: {name}.{key}"
    if key not in KEYS:
        raise ValueError(f"{source}: unknown key; expected one of {', '.join(KEYS)}")

    is_list = key in LIST_KEYS and isinstance(value, list)
    texts = value if is_list else [value]
    for text in texts:
        if not isinstance(text, str) or not text or "\0" in text:
            raise ValueError(f"{source}: expected a quoted string")

    if key in TLS_FILE_KEYS:
        return file.parent / os.path.expanduser(value)
    return parse_option(key, texts, source)
