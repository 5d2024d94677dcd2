"""The table of configuration keys in `coord/README.md` is complete, with the defaults of the code."""

import re
from collections.abc import Iterator
from dataclasses import fields, is_dataclass
from pathlib import Path
from typing import Any

from coord.server.configuration.loading import load_settings
from coord.server.configuration.settings import Settings
from tests.docs.reader import ROOT, examples_in

PAGE = "coord/README.md"
FROM_ENVIRONMENT = {"super_digest", "peer_secret", "sasl_passwords"}  # secrets, which have no place in the file


def defaults(settings: Any, prefix: str = "") -> Iterator[tuple[str, str]]:
    """Yield each key with its default as the table shows it."""
    for field in fields(settings):
        value = getattr(settings, field.name)
        if is_dataclass(value):
            yield from defaults(value, f"{field.name}.")
        elif field.name not in FROM_ENVIRONMENT:
            text = ", ".join(value) if field.name == "four_letter_words" else str(value)
            yield prefix + field.name, text.lower() if isinstance(value, bool) else text if value or value == 0 else "–"


def test_table_of_keys_matches_the_settings() -> None:
    text = (ROOT / PAGE).read_text().partition("## Configuration")[2].partition("\n## ")[0]
    table = re.findall(r"^\| `([a-z_.]+)` \| ([^|]+) \|", text, re.MULTILINE)

    assert dict(table) == dict(defaults(Settings()))


def test_example_file_is_valid(tmp_path: Path) -> None:
    (example,) = [example for example in examples_in(PAGE) if example.language == "toml"]
    file = tmp_path / "coord.toml"
    file.write_text(example.text)

    assert len(load_settings(file, {}).members) == 3
