"""The key, the flag and the variable of each setting. All of them follow from the fields of `Settings`."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, fields, is_dataclass
from pathlib import Path
from typing import Any, Final

from coord.core.config import Bytes, Seconds, SettingInfo
from coord.server.configuration.settings import Settings
from coord_protocol.address import Address

FORMS: Final[Mapping[Any, str]] = {
    bool: "",
    int: "INTEGER",
    float: "FLOAT",
    str: "TEXT",
    Seconds: "DURATION",
    Bytes: "SIZE",
    Path: "DIRECTORY",
    Path | None: "FILE",
    Address: "HOST:PORT",
    Address | None: "HOST:PORT",
    Mapping[int, Address]: "1=HOST:PORT,…",
    Sequence[str]: "NAME,…",
}
"""Placeholder for the value of a flag, by the setting's type. A switch has no value."""


@dataclass(frozen=True, slots=True)
class Key:
    """One setting."""

    name: str
    """Dotted key in the configuration file, such as `timing.election`."""

    type: Any
    default: Any
    info: SettingInfo

    @property
    def table(self) -> str:
        """Table of the configuration file, such as `timing`; "" for a general setting."""
        return self.name.rpartition(".")[0]

    @property
    def variable(self) -> str:
        """Name of the environment variable."""
        return "COORD_" + self.name.upper().replace(".", "_")

    @property
    def flag(self) -> str | None:
        """Option of `coord serve`, such as `--election` for `timing.election`; None for a secret, which has no flag."""
        name = re.sub(r"^(timing|limits)\.", "", self.name).replace("snapshots.", "snapshot-")
        return None if self.info.is_secret else "--" + re.sub(r"[._]", "-", name)

    @property
    def default_text(self) -> str:
        """The default as a flag or a variable would have it; "" if the setting is empty by default."""
        if isinstance(self.default, bool):
            return str(self.default).lower()
        if self.type == Sequence[str]:
            return ",".join(self.default)
        return "" if self.default in (None, {}) else str(self.default)


def _walk_settings(table: Any, prefix: str = "") -> Iterator[Key]:
    """Yield the settings of a table and its subtables, with the table's values as defaults."""
    for field in fields(table):
        value = getattr(table, field.name)
        if is_dataclass(field.type):
            yield from _walk_settings(value, f"{field.name}.")
        else:
            yield Key(prefix + field.name, field.type, value, field.metadata[SettingInfo])


KEYS: Final = {key.name: key for key in _walk_settings(Settings())}
"""All settings by dotted key."""
