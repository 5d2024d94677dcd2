"""A program that coord starts gets the locale of coord's caller, although Python changes its own."""

import os
import subprocess

import pytest

from tests.cli.commands import TEST_TIMEOUT, Shell
from tests.platform.without.sitecustomize import environment_without

pytestmark = [pytest.mark.e2e, pytest.mark.ci]


def read_program_locale(address, command, variables):
    """Return the locale variables of a program whose caller has only the locale in `variables`."""
    shell = Shell(address)
    path = f"/locale-{os.urandom(8).hex()}"
    shell.ask("put", path, "")
    environment = {name: value for name, value in shell.environment.items() if not name.startswith(("LC_", "LANG"))}

    arguments = [*command.split(), path, "--", "env"]
    with shell.start(*arguments, env=environment | variables, stdout=subprocess.PIPE) as process:
        output, _ = process.communicate(timeout=TEST_TIMEOUT)

    assert process.returncode == 0
    return dict(line.split("=") for line in output.decode().splitlines() if line.startswith(("LC_", "LANG")))


@pytest.mark.needs_linux("/proc")
@pytest.mark.parametrize(
    ("command", "locale"),
    [
        ("lock", {}),
        ("lock", {"LC_CTYPE": "C.UTF-8"}),
        ("once --every 1h", {"LANG": "C.UTF-8", "LC_CTYPE": "POSIX"}),
        ("elect --once", {"LANG": "xx_XX.missing"}),
        ("watch --initial -n1", {}),
    ],
)
def test_program_gets_the_callers_locale(coord_address, command, locale):
    assert read_program_locale(coord_address, command, locale) == locale


@pytest.mark.parametrize("locale", [{"LC_ALL": "C"}, {"LC_CTYPE": "C.UTF-8"}])
def test_program_gets_the_callers_locale_without_proc(coord_address, locale):
    assert read_program_locale(coord_address, "lock", locale | environment_without(["proc"])) == locale
