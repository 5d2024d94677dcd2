"""`uv run coord demo` and `uv run pytest` need no compiler: uv.lock has a wheel of each package that they install."""

import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest
from packaging.markers import Marker
from packaging.specifiers import SpecifierSet
from packaging.tags import compatible_tags, cpython_tags, mac_platforms
from packaging.utils import parse_wheel_filename
from packaging.version import Version

ROOT: Final = Path(__file__).parents[2]

PYPROJECT: Final = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))

VERSIONS: Final = [
    classifier.rpartition(" ")[2]
    for classifier in PYPROJECT["project"]["classifiers"]
    if classifier.startswith("Programming Language :: Python :: 3.")
]

SYSTEMS: Final = {
    "linux-x86_64": ("linux", [f"manylinux_2_{glibc}_x86_64" for glibc in range(5, 29)]),
    "linux-arm64": ("linux", [f"manylinux_2_{glibc}_aarch64" for glibc in range(17, 29)]),
    "macos-arm64": ("darwin", [*mac_platforms((13, 0), "arm64")]),
    "windows-x86_64": ("win32", ["win_amd64"]),
}
"""`sys.platform`, and the platforms of the wheels that the system can install.

Intel Macs are left out, because `cryptography` has no wheel for them: see coord/docs/installation.md.
"""

PURE_PYTHON: Final = {"coord", "pure-sasl"}
"""Packages without a wheel that are built without a compiler."""

Package = dict[str, Any]


@pytest.fixture(scope="module")
def locked() -> list[Package]:
    return list(tomllib.loads((ROOT / "uv.lock").read_text("utf-8"))["package"])


def installed(locked: list[Package], version: str, platform: str) -> Iterator[Package]:
    """Yield the packages that `uv run` installs: coord, the group `dev`, and their dependencies."""
    environment = {
        "python_version": version,
        "python_full_version": f"{version}.0",
        "sys_platform": platform,
        "os_name": "nt" if platform == "win32" else "posix",
    }
    coord = next(package for package in locked if package["name"] == "coord")
    needed = [{"name": "coord"}, *coord["dev-dependencies"]["dev"]]
    for need in needed:  # the list grows
        if "marker" not in need or Marker(need["marker"]).evaluate(environment):
            versions = [each for each in locked if each["name"] == need["name"]]
            (package,) = (each for each in versions if need.get("version") in (None, each.get("version")))
            extras = [each for extra in need.get("extra", ()) for each in package["optional-dependencies"][extra]]
            needed += [each for each in (*package.get("dependencies", ()), *extras) if each not in needed]
            yield package


@pytest.mark.parametrize("system", SYSTEMS)
@pytest.mark.parametrize("version", VERSIONS)
def test_each_package_has_a_wheel(locked: list[Package], version: str, system: str) -> None:
    platform, platforms = SYSTEMS[system]
    python, abi = tuple(map(int, version.split("."))), f"cp{version.replace('.', '')}"
    tags = {*cpython_tags(python, [abi], platforms), *compatible_tags(python, abi, platforms)}

    def has_wheel(package: Package) -> bool:
        names = (wheel["url"].rpartition("/")[2] for wheel in package.get("wheels", ()))
        return any(tags & parse_wheel_filename(name)[3] for name in names)

    built = {package["name"] for package in installed(locked, version, platform) if not has_wheel(package)}

    assert built == PURE_PYTHON


def test_uv_chooses_only_a_python_of_the_classifiers() -> None:
    """The test above finds the wheels for these versions. With pip, any later version is allowed."""
    assert [(ROOT / ".python-version").read_text().strip()] == VERSIONS
    assert "3.99" in SpecifierSet(PYPROJECT["project"]["requires-python"])


def test_image_gets_a_cryptography_without_known_advisories(locked: list[Package]) -> None:
    """The image installs the locked version, which a limit in any dependency group can hold back."""
    (version,) = (package["version"] for package in locked if package["name"] == "cryptography")

    assert Version(version) >= Version("50")
