"""Sizes with units in flags, variables and the configuration file."""

from operator import attrgetter
from pathlib import Path

import pytest

from coord.cli.servers.serve import resolve_settings, serve
from coord.server.configuration.environment import settings_in
from coord.server.configuration.keys import KEYS
from coord.server.configuration.loading import load_settings
from coord.server.configuration.settings import ConfigError


@pytest.mark.parametrize("name", [name for name in KEYS if name.endswith("_bytes")])
def test_each_size_takes_a_unit_everywhere(name: str, tmp_path: Path) -> None:
    key = KEYS[name]
    (file := tmp_path / "coord.toml").write_text(f"{name} = '2MB'")
    flags = serve.make_context("serve", [f"{key.flag}=2000kB"]).params
    del flags["check"]

    assert attrgetter(name)(load_settings(file, {})) == 2_000_000
    assert settings_in({key.variable: "2MiB"}) == {name: 2 << 20}
    assert attrgetter(name)(resolve_settings(flags.pop("config"), flags)) == 2_000_000


@pytest.mark.parametrize("text", ["-1", "1.5", "true", "''", "'MB'", "'2XB'", "'1e3'"])
def test_invalid_size_is_refused(text: str, tmp_path: Path) -> None:
    (file := tmp_path / "coord.toml").write_text(f"history.max_bytes = {text}")

    with pytest.raises(ConfigError, match=r"history\.max_bytes = .*: expected a whole number of bytes"):
        load_settings(file, {})
