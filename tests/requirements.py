"""Requirements of tests that `uv run pytest` does not install. A test names them: `@pytest.mark.needs("zookeeper")`."""

import os
import shutil
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Final

import pytest

JARS: Final = Path("/usr/share/java")
ZOOKEEPER_JAR: Final = str(JARS / "zookeeper.jar")  # its manifest names the other jars
GO_PATH: Final = Path("/usr/share/gocode")
IMAGES: Final = Path(__file__).parents[1] / ".ci/environments/images"
HAPROXY: Final = Path("/usr/sbin/haproxy")
POSTGRESQL: Final = max(Path("/usr/lib/postgresql").glob("*/bin"), default=Path("/usr/lib/postgresql"))

DOWNLOAD_CACHE: Final = Path(
    os.environ.get("TESTS_DOWNLOAD_CACHE") or os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
)
"""The user's cache directory. `.ci/setup` installs software in its folder `coord`, and tests share its folder `uv`."""

WINDOWS_PYTHON: Final = DOWNLOAD_CACHE / "coord/python-windows/python.exe"


@dataclass(frozen=True, slots=True)
class Requirement:
    """Software that some tests need, and the command that installs it."""

    remedy: str
    programs: tuple[str, ...] = ()
    files: tuple[Path, ...] = ()
    modules: tuple[str, ...] = ()
    downloads: bool = False
    """Whether its tests install packages, and therefore get the user's proxy and index (`tests.hermetic`)."""

    def is_installed(self) -> bool:
        return (
            all(map(shutil.which, self.programs))
            and all(file.exists() for file in self.files)
            and all(map(find_spec, self.modules))
        )


REQUIREMENTS: Final = {
    "actionlint": Requirement("micromamba install -c conda-forge actionlint", ("actionlint",)),
    "bash": Requirement("apt-get install bash coreutils grep", ("bash", "grep", "timeout")),  # runs the guides
    "bindfs": Requirement("apt-get install bindfs mount", ("bindfs", "umount")),
    # The dependency group of that name in `pyproject.toml`: web frameworks, Celery, Jupyter, JPype.
    "ci group": Requirement(
        "uv sync --group ci", modules=("celery", "fastapi", "gevent", "jpype", "kubernetes_validate", "sqlalchemy")
    ),
    # Tests with this requirement form a tier of their own, because the image must be built first.
    "containers": Requirement(
        ".ci/long containers", ("dnsmasq", "dockerd", "helm", "kubelet"), (IMAGES / "coord.tar",)
    ),
    "curator": Requirement("apt-get install libcurator-recipes-java", files=(JARS / "curator-recipes.jar",)),
    "curl": Requirement("apt-get install curl", ("curl",)),
    "ecj": Requirement("apt-get install ecj", ("ecj",)),
    "etcd": Requirement(  # only `.ci/long` installs it
        "apt-get install etcd-client etcd-server nghttp2-client", ("etcd", "etcdctl", "h2load")
    ),
    "fish": Requirement("apt-get install fish", ("fish",)),
    "gcc": Requirement(  # only `.ci/long` installs it
        "apt-get install gcc libc6-dev", ("gcc",), (Path("/usr/include/stdio.h"),)
    ),
    "git": Requirement("apt-get install git", ("git",)),
    "go": Requirement(  # only `.ci/long` installs it
        "apt-get install golang-go golang-github-samuel-go-zookeeper-dev",
        ("go",),
        (GO_PATH / "src/github.com/samuel/go-zookeeper",),
    ),
    "haproxy": Requirement("apt-get install haproxy", files=(HAPROXY,)),
    "helm": Requirement("micromamba install -c conda-forge kubernetes-helm", ("helm",)),
    "java": Requirement("apt-get install default-jre-headless", ("java",)),
    # Tests with this requirement form a tier of their own, because installing it takes minutes.
    "kerberos": Requirement(
        "apt-get install gcc krb5-admin-server krb5-kdc libkrb5-dev && uv sync --group kerberos",
        ("krb5-config", "kinit"),
        (Path("/usr/sbin/krb5kdc"), Path("/usr/sbin/kadmin.local")),
        ("gssapi", "k5test", "kerberos"),
    ),
    "mount": Requirement("apt-get install mount", ("mount",)),
    # Linux's user namespaces must also be allowed, unless the tests run as root.
    "namespaces": Requirement("apt-get install iproute2 mount util-linux", ("ip", "mount", "nsenter", "unshare")),
    "node": Requirement("micromamba install -c conda-forge nodejs=26", ("node", "npm"), downloads=True),
    "openssl": Requirement("apt-get install openssl", ("openssl",)),
    "postgresql": Requirement(
        "apt-get install postgresql && uv sync --group ci", files=(POSTGRESQL / "postgres",), modules=("psycopg",)
    ),
    "prometheus": Requirement("apt-get install prometheus", ("prometheus", "promtool")),
    "ps": Requirement("apt-get install procps", ("ps",)),
    "redis": Requirement(
        "apt-get install redis-server && uv sync --group ci", ("redis-cli", "redis-server"), modules=("redis",)
    ),
    "rsync": Requirement("apt-get install rsync", ("rsync",)),
    "setsid": Requirement("apt-get install util-linux", ("setsid",)),
    # Tests with this requirement form a tier of their own, because Chromium is large.
    "site": Requirement(
        "apt-get install chromium chromium-driver && uv sync --group docs",
        ("chromium", "chromedriver"),
        modules=("furo", "myst_parser", "selenium", "sphinx", "sphinx_copybutton"),
    ),
    "spin": Requirement(  # only `.ci/long` installs it
        "apt-get install gcc libc6-dev spin", ("gcc", "spin"), (Path("/usr/include/stdio.h"),)
    ),
    "ss": Requirement("apt-get install iproute2", ("ss",)),
    "strace": Requirement("apt-get install strace", ("strace",)),
    "systemd": Requirement("apt-get install systemd", ("systemd-analyze",)),
    "tmux": Requirement("apt-get install tmux", ("tmux",)),
    "uv": Requirement("pip install uv", ("uv",), downloads=True),
    "venv": Requirement("apt-get install python3-venv", modules=("ensurepip",), downloads=True),
    # Tests with this requirement form a tier of their own, because wine is large.
    "wine": Requirement(".ci/long windows", ("ld", "uv", "wine", "wineserver"), (WINDOWS_PYTHON,), downloads=True),
    "zookeeper": Requirement("apt-get install zookeeper", ("java",), (Path(ZOOKEEPER_JAR),)),
    "zookeeper-bin": Requirement("apt-get install zookeeper-bin", files=(Path("/usr/lib/zookeeper/bin/cli_mt"),)),
    "zsh": Requirement("apt-get install zsh", ("zsh",)),
}


def requirements_of(test: pytest.Item) -> dict[str, Requirement]:
    """Return the requirements that the test's `needs` marks name."""
    return {name: REQUIREMENTS[name] for mark in test.iter_markers("needs") for name in mark.args}


def has_zookeeper() -> bool:
    """Whether Debian's ZooKeeper and a Java runtime are installed."""
    return REQUIREMENTS["zookeeper"].is_installed()
