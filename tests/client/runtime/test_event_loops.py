"""The tests run on uvloop if and only if pytest has the option `--uvloop`."""

import asyncio
import subprocess
import sys

import anyio
import pytest

from tests.client.backends import on_asyncio

PRINT_LOOP = """
import asyncio

async def main():
    print(type(asyncio.get_running_loop()).__module__)

asyncio.run(main())
"""


async def is_on_uvloop() -> bool:
    return any(base.__module__ == "uvloop" for base in type(asyncio.get_running_loop()).__mro__)


@on_asyncio
async def test_option_chooses_the_loop_with_a_virtual_clock(pytestconfig: pytest.Config) -> None:
    await asyncio.sleep(3600)

    assert await is_on_uvloop() == pytestconfig.getoption("uvloop")
    assert anyio.current_time() == pytest.approx(3600)


def test_option_chooses_the_loop_with_a_real_clock(pytestconfig: pytest.Config) -> None:
    assert asyncio.run(is_on_uvloop()) == pytestconfig.getoption("uvloop")
    assert anyio.run(is_on_uvloop) == pytestconfig.getoption("uvloop")


@pytest.mark.e2e
def test_option_chooses_the_loop_of_a_subprocess(pytestconfig: pytest.Config) -> None:
    module = subprocess.check_output([sys.executable, "-c", PRINT_LOOP], text=True).strip()

    assert (module == "uvloop") == pytestconfig.getoption("uvloop")
