"""On Windows, each command loads or names WSL. Elsewhere, these tests hide the modules and signals that Windows lacks.

`test_windows.py` runs the commands against a server.
"""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from coord.cli import COMMANDS, NEED_UNIX
from coord.testing.local.ports import free_ports

WITHOUT_UNIX = """
import select, signal, sys
import anyio, click, trio
vars(select).pop("POLLIN", None)
for name in set(dir(signal)) - {"SIGINT", "SIGTERM", "SIGBREAK"}:
    if name.startswith("SIG") and "_" not in name:
        delattr(signal, name)
sys.modules.update(dict.fromkeys(["fcntl", "termios", "tty", "pty", "resource", "pwd", "grp", "readline"]))
"""

EACH_COMMAND = """
import json
from click.testing import CliRunner
from coord.cli import COMMANDS, main
results = {name: CliRunner().invoke(main, f"{name} --help", catch_exceptions=False) for name in COMMANDS}
print(json.dumps({name: (result.exit_code, result.stderr) for name, result in results.items()}))
"""

MAIN = "import runpy; runpy.run_module('coord', run_name='__main__')"


def python(program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-c", program, *arguments], capture_output=True, text=True, check=False)


@pytest.mark.ci
def test_each_command_loads_or_names_wsl() -> None:
    done = python(WITHOUT_UNIX + EACH_COMMAND)

    assert done.returncode == 0, done.stderr
    results = json.loads(done.stdout)
    assert {name for name, (code, _) in results.items() if code == 0} == set(COMMANDS) - set(NEED_UNIX)
    for name in NEED_UNIX:
        (line,) = results[name][1].splitlines()
        assert "WSL" in line


@pytest.mark.ci
@pytest.mark.parametrize("line", ["serve --data new", "--timeout 1 lock /a -- true", "doctor --data new", "verify ."])
def test_refusal_is_one_line(line: str) -> None:
    done = python(WITHOUT_UNIX + MAIN, *line.split())

    assert done.returncode != 0
    (message,) = done.stderr.splitlines()
    assert "WSL" in message


@pytest.mark.ci
@pytest.mark.parametrize("call", ["embedded()", "open_cluster(None).__enter__()"])
def test_real_servers_can_be_imported_and_name_wsl(call: str) -> None:
    """A user's conftest.py may import these names for the tests that run on other systems."""
    imports = "from coord import *; from coord.testing.local.blocking import open_cluster; print('imported')"

    done = python(f"{WITHOUT_UNIX}{imports}; {call}")

    assert done.stdout.strip() == "imported"
    assert "WSL" in done.stderr.splitlines()[-1]


@pytest.mark.ci
def test_python_without_a_module_is_named(tmp_path: Path) -> None:
    """pyenv builds Python without the modules whose C libraries are missing, such as `_zstd` and `_ssl`."""
    (tmp_path / "ca.pem").touch()
    options = f"--servers=127.0.0.1:{free_ports(1)[0]}", f"--tls-ca={tmp_path / 'ca.pem'}"

    done = python(f"import sys; sys.modules['_ssl'] = None; {MAIN}", "status", *options)

    (message,) = done.stderr.splitlines()
    assert f"{sys.executable} was built without the module _ssl" in message
