"""Durations with units in flags, variables and the configuration file, and the warnings of implausible values."""

from collections.abc import Iterator
from dataclasses import fields
from pathlib import Path

import click
import pytest

from coord.cli import main
from coord.cli.common.parameters import Duration
from coord.core.config import Seconds, TimingSettings
from coord.server.configuration.durations import parse_duration
from coord.server.configuration.environment import settings_in
from coord.server.configuration.loading import load_settings
from coord.server.configuration.settings import ConfigError, Settings
from coord.server.configuration.warnings import implausible_settings
from tests.cli.commands import Shell

DURATIONS = [field.name for field in fields(TimingSettings) if field.type == Seconds]


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("50ms", 0.05), ("1.5 s", 1.5), ("2min", 120), ("1m30s", 90), ("7d", 604_800), ("1e-3", 0.001)],
)
def test_units_are_converted(text: str, seconds: float) -> None:
    assert parse_duration(text) == seconds


@pytest.mark.parametrize("text", ["nan", "inf", "-1", "-1s", "1e999", "1e30h", "", "s", "5x", "1h30", "1M", "True"])
def test_invalid_duration_is_refused_everywhere(text: str, tmp_path: Path) -> None:
    (file := tmp_path / "coord.toml").write_text(f"timing.prune = '{text}'")

    with pytest.raises(ConfigError, match=r"timing\.prune"):
        load_settings(file, {})
    with pytest.raises(ConfigError, match="COORD_TIMING_PRUNE"):
        settings_in({"COORD_TIMING_PRUNE": text or "?"})
    assert Shell("").ask("get", "/", f"--timeout={text}").code == 2


def test_file_and_variables_take_units(tmp_path: Path) -> None:
    (file := tmp_path / "coord.toml").write_text("[timing]\nelection = '750ms'\nprune = 3")

    timing = load_settings(file, settings_in({"COORD_TIMING_MAX_SESSION": "1h"})).timing

    assert (timing.election, timing.prune, timing.max_session) == (0.75, 3, 3600)


def parameters_of(command: click.Command) -> Iterator[click.Parameter]:
    yield from command.params
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from parameters_of(command.get_command(context, name) or click.Command(name))


def test_each_option_with_a_fraction_is_a_duration() -> None:
    fractions = [each for each in parameters_of(main) if isinstance(each.type, type(click.FLOAT))]

    assert {each.name for each in fractions if not isinstance(each.type, Duration)} == {"timing__max_clock_drift"}


@pytest.mark.parametrize("name", DURATIONS)
def test_default_in_milliseconds_gets_one_warning_that_names_the_unit(name: str) -> None:
    mistyped = getattr(TimingSettings(), name) * 1000

    (warning,) = implausible_settings(Settings(timing=TimingSettings(**{name: mistyped})))

    assert f"timing.{name} = {mistyped:g} s" in warning.text
    assert f"write {mistyped:g}ms" in warning.remedy


@pytest.mark.parametrize(
    ("name", "value", "words"),
    [
        ("timing.election", 0.2, "busy machine"),
        ("timing.election", 2.0, "in every election"),
        ("timing.tick", 1.0, "come late"),
        ("limits.max_state_bytes", 512, "implausibly small"),
    ],
)
def test_value_that_does_not_fit_gets_one_warning(name: str, value: float, words: str) -> None:
    (warning,) = implausible_settings(load_settings(None, {"members": {1: "a:1", 2: "b:1", 3: "c:1"}, name: value}))

    assert words in warning.text


def test_defaults_are_plausible() -> None:
    assert not implausible_settings(Settings())
