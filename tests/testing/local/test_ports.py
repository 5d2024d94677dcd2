"""Free ports for servers that start soon."""

import subprocess
import sys

import pytest

from coord.testing.local.ports import BLOCK, free_ports


@pytest.mark.ci
def test_concurrent_processes_get_different_ports() -> None:
    count = 3 * BLOCK
    program = f"from coord.testing.local.ports import free_ports; print(*free_ports({count}), flush=True); input()"
    command = [sys.executable, "-c", program]
    others = [subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) for _ in range(3)]
    try:
        given = free_ports(count)
        for other in others:
            assert other.stdout is not None
            given += map(int, other.stdout.readline().split())
    finally:
        for other in others:
            other.communicate("\n")
    assert len(set(given)) == len(given) == 4 * count


@pytest.mark.ci
def test_error_names_range_when_ports_run_out() -> None:
    program = "from coord.testing.local.ports import free_ports; free_ports(12_000)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert "NoFreePorts: fewer than 12000 ports are free between 20000 and 32000" in done.stderr


def test_process_ends_without_a_warning_about_open_sockets() -> None:
    program = "from coord.testing.local.ports import free_ports; free_ports(1)"
    done = subprocess.run([sys.executable, "-W", "error", "-c", program], capture_output=True, text=True, check=True)
    assert done.stderr == ""
