"""A real Python for Windows under wine, with coord and the group `dev` installed. Servers run natively.

wine is not Windows: it implements the same calls on Linux's kernel, and its console shows no escape sequences.
"""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.cli.commands import Ended
from tests.requirements import WINDOWS_PYTHON

ROOT: Final = Path(__file__).parents[2]
TEST_TIMEOUT: Final = 900.0  # seconds; reached only by a failing test

TRIO_PATCH: Final = """
_real = _get_underlying_socket
_get_underlying_socket = lambda sock, **_: _real(sock)
"""
"""An addition to trio's module for Windows. wine lacks the call by which trio looks for layered network drivers."""

RANDOM_LIBRARY: Final = """
LIBRARY bcryptprimitives
EXPORTS ProcessPrng = advapi32.SystemFunction036
"""
"""A definition of the library from which Rust's code, as in cryptography, gets random bytes. wine 8 lacks it."""


@dataclass(frozen=True)
class Windows:
    """A machine with Windows."""

    environment: dict[str, str]

    def command(self, *arguments: str) -> list[str]:
        """Return the command that starts Python with these arguments."""
        return ["wine", str(WINDOWS_PYTHON), *arguments]

    def python(self, *arguments: str, stdin: bytes = b"", directory: Path | None = None) -> Ended:
        done = subprocess.run(
            self.command(*arguments), input=stdin, capture_output=True, env=self.environment, cwd=directory,
            timeout=TEST_TIMEOUT, check=False,
        )  # fmt: skip
        return Ended(done.returncode, done.stdout, done.stderr.decode(errors="replace"))

    def coord(self, *arguments: str, stdin: bytes = b"", directory: Path | None = None) -> Ended:
        return self.python("-m", "coord", *arguments, stdin=stdin, directory=directory)


def windows_path(path: Path) -> str:
    return "Z:" + str(path).replace("/", "\\")


@contextmanager
def booted(directory: Path) -> Iterator[Windows]:
    """Set up a machine in `directory`, and end all its processes at the end."""
    packages, versions = directory / "packages", directory / "versions"
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "PYTHON"))}

    def run(*command: str | Path) -> None:
        # No pipes: wine's services would inherit them, and keep them open.
        subprocess.run(command, env=environment, cwd=ROOT, stdout=subprocess.DEVNULL, check=True)

    run("uv", "build", "--quiet", "--all-packages", "--wheel", "--out-dir", directory)
    run("uv", "export", "--quiet", "--frozen", "--no-hashes", "--no-emit-workspace", "--output-file", versions)
    # With uv's usual hard links, the patch would change trio in uv's cache and in all other environments.
    run("uv", "pip", "install", "--quiet", "--no-config", "--no-deps", "--link-mode=copy", "--target", packages,
        "--python-platform=windows", "--python-version=3.14", "-r", versions)  # fmt: skip
    for wheel in directory.glob("*.whl"):  # an installer would refuse them for that Python
        shutil.unpack_archive(wheel, packages, "zip")
    with (packages / "trio/_core/_io_windows.py").open("a") as module:
        module.write(TRIO_PATCH)
    environment |= {
        "WINEPREFIX": str(directory / "prefix"),
        "WINEDEBUG": "-all",
        # Otherwise wine asks whether it may download .NET and a browser, and crashes when Python asks for its version.
        "WINEDLLOVERRIDES": "mscoree,mshtml,propsys=",
        "WINEPATH": ";".join(map(windows_path, [WINDOWS_PYTHON.parent, WINDOWS_PYTHON.parent / "Library/bin"])),
        "PYTHONPATH": windows_path(packages),
        "LC_ALL": "C.UTF-8",  # for wine's arguments and its terminal; the code page is 1252
    }
    (directory / "prefix").mkdir()
    run("wineserver", "--persistent")
    try:
        run("wineboot", "--init")
        run("wine", "winecfg", "-v", "win10")
        if not (library := directory / "prefix/drive_c/windows/system32/bcryptprimitives.dll").exists():
            (definition := directory / "random.def").write_text(RANDOM_LIBRARY)
            run("ld", "-m", "i386pep", "--shared", "--entry=0", "-o", library, definition)
        yield Windows(environment)
    finally:
        run("wineserver", "--kill")
