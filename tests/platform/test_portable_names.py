"""Only `coord.platform` and `coord_client._runtime.platform` use what some systems lack.

The lists contain what is allowed. Before you add a name, check its availability in Python's documentation. If a system
or a build lacks it, wrap it in the platform module with a fallback, and hide it in `without/sitecustomize.py`.
"""

import ast
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.platform.portable_names import FOR_CLIENT, FOR_SERVER

ROOT = Path(__file__).parents[2]

SAME_EVERYWHERE = """
    __future__ abc argparse array atexit base64 bisect codecs collections concurrent contextlib contextvars copy
    dataclasses datetime decimal difflib dis enum errno fractions functools gc getpass glob gzip hashlib heapq hmac html
    http importlib inspect io ipaddress itertools json linecache logging math multiprocessing operator pathlib platform
    queue random re reprlib secrets shlex shutil sqlite3 ssl stat statistics string struct subprocess tempfile textwrap
    threading tomllib traceback types typing urllib uuid warnings weakref wsgiref zlib zoneinfo asyncio pickle
    annotationlib compression unicodedata
"""
"""Modules of the standard library that may be used freely."""


LINUX_TEXT = re.compile(r"/(proc|sys|dev/shm)(/|$)|127\.0\.0\.([2-9]|\d\d)")


def is_restricted(module: str) -> bool:
    package = module.partition(".")[0]
    return package in sys.stdlib_module_names and package not in SAME_EVERYWHERE.split()


def system_names(tree: ast.Module) -> Iterator[str]:
    """Yield each module and name that the code uses of the restricted modules, and other uses of the system."""
    nodes = list(ast.walk(tree))
    modules: dict[str, str] = {}
    for node in nodes:
        if isinstance(node, ast.Import):
            modules |= {each.asname or each.name: each.name for each in node.names if is_restricted(each.name)}
        elif isinstance(node, ast.ImportFrom) and not node.level and is_restricted(node.module or ""):
            yield from (f"{node.module}.{each.name}" for each in node.names)
    yield from modules.values()
    for node in nodes:
        match node:
            case ast.Attribute(ast.Name(name), attribute) if name in modules:
                yield f"{modules[name]}.{attribute}"
            case ast.Call(ast.Name("getattr" | "hasattr" as function), [ast.Name(name), *_]) if name in modules:
                yield f"{function}({modules[name]})"
            case ast.Attribute(_, "setsockopt" | "connect_unix" as method):  # the system may refuse them
                yield method
            case ast.Constant(str(text)) if LINUX_TEXT.match(text):
                yield text


def violations(source: str, allowed: set[str]) -> set[str]:
    modules = {name.partition(".")[0] for name in allowed}
    return set(system_names(ast.parse(source))) - allowed - modules


@pytest.mark.ci
@pytest.mark.parametrize(
    ("folder", "allowed"),
    [
        pytest.param("coord", FOR_SERVER, id="server"),
        pytest.param("examples", FOR_SERVER, id="examples"),
        pytest.param("client/coord_client", FOR_CLIENT, id="client"),
        pytest.param("client/coord_protocol", FOR_CLIENT, id="protocol"),
    ],
)
def test_only_the_platform_module_uses_optional_features(folder: str, allowed: set[str]) -> None:
    sources = (path for path in (ROOT / folder).rglob("*.py") if not path.is_relative_to(ROOT / "coord" / "docs"))
    files = {path.relative_to(ROOT / folder): path for path in sources}

    found = {
        str(name): names
        for name, path in files.items()
        if "platform" not in name.with_suffix("").parts and (names := violations(path.read_text("utf-8"), allowed))
    }

    assert files
    assert found == {}


@pytest.mark.parametrize(
    "source",
    [
        "import os; os.fdatasync(1)",
        "import os; os.fsync(1)",  # it is not durable on macOS
        "import socket as s; s.TCP_NOTSENT_LOWAT",
        "from select import epoll",
        "def f():\n import readline",
        "import os; getattr(os, 'eventfd')",
        "import sys; sys.platform == 'linux'",
        "import ctypes; ctypes.CDLL(None).prctl",
        "sock.setsockopt(6, 25, 1)",
        "open(f'/proc/{pid}/stat')",
        "HOST = '127.0.0.2'",
    ],
)
def test_optional_feature_is_found(source: str) -> None:
    assert violations(source, FOR_SERVER)


@pytest.mark.parametrize("source", ["import fcntl", "import signal; signal.SIGKILL", "from os import fork"])
def test_feature_of_unix_is_found_in_the_client(source: str) -> None:
    assert violations(source, FOR_CLIENT)
    assert not violations(source, FOR_SERVER)
