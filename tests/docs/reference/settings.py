"""The reference of the settings, from their definitions."""

from collections.abc import Iterator
from dataclasses import fields
from itertools import groupby

from coord.server.configuration.keys import FORMS, KEYS
from coord.server.configuration.settings import Settings
from tests.docs.reference.markdown import paragraphs, prose

TYPES = {
    "": "switch",
    "INTEGER": "integer",
    "FLOAT": "number",
    "TEXT": "text",
    "DURATION": "duration",
    "SIZE": "size",
    "DIRECTORY": "path",
    "FILE": "path",
    "HOST:PORT": "address",
    "1=HOST:PORT,…": "addresses by member",
    "NAME,…": "list",
}
"""The name of a type in the page, by its placeholder."""

MIB = 1024 * 1024


def settings() -> Iterator[str]:
    tables = {field.name: field.type.__doc__ for field in fields(Settings)}
    for name, keys in groupby(KEYS.values(), lambda key: key.table):
        yield from (f"## The table `{name}`", *paragraphs(tables[name])) if name else ("## General settings",)
        for key in keys:
            default = key.info.default or (f"`{key.default_text}`" if key.default_text else "none")
            if key.name.endswith("_bytes") and key.default % MIB == 0:
                default += f" ({key.default // MIB} MiB)"
            flag = f"Flag: `{key.flag}`. " if key.flag else ""
            yield f"### `{key.name}`"
            yield prose(f"{key.info.summary} {key.info.details}")
            yield f"Type: {TYPES[FORMS[key.type]]}. Default: {default}. {flag}Variable: `{key.variable}`."
