"""The recommended set-up as a kind of server: a cluster of `coord init`, with an application of `coord app`."""

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import anyio

from coord.admin import Admin
from coord.core.status import Role
from coord.testing.local.ports import LOOPBACK
from coord_client import CoordError, connect, sync
from coord_client.renewal import tls_files
from coord_protocol.address import Address
from tests.bench.ensembles import SIZE, Layout
from tests.bench.kinds import PROBE_TIMEOUT, Coord


class SecureCoord(Coord):
    """coord with the files of `coord init`. Only the ports and the data directories are replaced."""

    def __init__(self, folder: Path) -> None:
        """Write the cluster's files into the new directory `folder`."""
        self._folder = folder
        self._run("init", *[LOOPBACK] * SIZE)
        self._tls = tls_files(folder / "operator" / "clients-ca.pem", folder / "operator" / "client.pem")

    def add_application(self, server: Address, name: str) -> Path:
        """Add an application with the default quota to the running cluster, and return its profile."""
        self._run("app", "add", name, f"--via={server}")
        return self._folder / "apps" / name / "profile.toml"

    def command(self, layout: Layout, number: int) -> list[str]:
        config = self._folder / f"member-{number + 1}" / "coord.toml"
        return [
            *super().command(layout, number),
            f"--config={config}",
            f"--http={LOOPBACK}:{layout.other_ports[number]}",
        ]

    def is_leading(self, address: Address) -> bool:
        async def read_role() -> Role:
            async with connect(str(address), tls=self._tls) as client:
                status = await Admin(client).status()
                return status.role

        return anyio.run(read_role) is Role.LEADER

    def write_once(self, addresses: Sequence[Address]) -> bool:
        """Open a session, which is a write."""
        try:
            sync.connect(",".join(map(str, addresses)), tls=self._tls, connect_timeout=PROBE_TIMEOUT).close()
        except CoordError:
            return False
        return True

    def _run(self, *arguments: str) -> None:
        command = [sys.executable, "-m", "coord", *arguments, f"--folder={self._folder}"]
        subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
