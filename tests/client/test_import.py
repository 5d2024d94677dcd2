"""Tests of the modules that `import coord_client` loads. They add to the start time of every command."""

import pkgutil
import re
import subprocess
import sys
from importlib import import_module
from inspect import isfunction
from typing import get_type_hints

import pytest
from cattrs import Converter

import coord_client.sync
from coord_protocol import errors


@pytest.mark.ci
def test_import_loads_no_package_of_the_server() -> None:
    script = "import sys, coord_client; print(sorted({'trio', 'msgspec', 'coord'} & sys.modules.keys()))"

    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)

    assert result.stdout == "[]\n"


@pytest.mark.ci
def test_cattrs_is_loaded_only_for_a_type_that_is_stored_as_json() -> None:
    script = (
        "import sys, coord_client.sync\n"
        "with coord_client.sync.connect('127.0.0.1:1', wait=False) as client:\n"
        "    for kind in bytes, int:\n"
        "        client.queue('/jobs', kind)\n"
        "        print('cattrs' in sys.modules)"
    )

    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)

    assert result.stdout == "False\nTrue\n"


def test_annotations_of_the_client_can_be_evaluated() -> None:
    """Libraries for mocks, validation and dependency injection do that."""
    methods = [method for method in vars(coord_client.Client).values() if isfunction(method)]

    hints = {method.__name__: get_type_hints(method) for method in methods}

    assert hints["queue"]["converter"] == Converter | None


def test_each_module_without_an_underscore_lists_its_public_names() -> None:
    """Otherwise its helpers and its imports would look public, in `help()` and in editors."""
    names = [each.name for each in pkgutil.walk_packages(coord_client.__path__, "coord_client.")]
    public = [import_module(name) for name in names if "._" not in name and ".recipes" not in name]

    assert [module.__name__ for module in public if not hasattr(module, "__all__")] == []
    assert all(hasattr(module, name) for module in (coord_client, *public) for name in module.__all__)


def test_client_exports_exactly_the_errors_of_the_documented_tree() -> None:
    tree = str(errors.__doc__).split("\n\n")[1]
    classes = {name for name, kind in vars(errors).items() if isinstance(kind, type) and issubclass(kind, Exception)}
    shown = classes & set(re.findall(r"\w+", tree))

    assert classes & set(coord_client.__all__) == shown
    assert all(getattr(coord_client.sync, name) is getattr(errors, name) for name in shown)


@pytest.mark.ci
@pytest.mark.e2e
@pytest.mark.parametrize(
    "removed",
    [
        pytest.param("trio.lowlevel.in_trio_run, trio.lowlevel.in_trio_task", id="before 0.29"),
        pytest.param("trio.lowlevel", id="before 0.15"),
    ],
)
def test_client_works_beside_a_trio_without_newer_names(removed: str, coord_address: str) -> None:
    script = (
        f"import trio; del {removed}\n"
        "from coord_client.sync import connect\n"
        f"with connect({coord_address!r}) as client, client.lock('/lock'):\n"
        "    print(len(client.get_children('/lock')))"
    )

    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)

    assert (result.stdout, result.stderr) == ("1\n", "")


async def test_client_refuses_to_run_on_a_trio_that_anyio_does_not_support(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("trio.__version__", "0.28.0")

    with pytest.raises(RuntimeError, match=r"trio 0\.28\.0"):
        async with coord_client.connect("127.0.0.1:1", connect_timeout=0.1):
            pass
