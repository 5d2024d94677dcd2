"""A replicated bank goes through three releases, a rollback and a restore, while its processes make payments."""

import subprocess
import sys
from contextlib import AsyncExitStack
from itertools import pairwise
from pathlib import Path

import pytest
import trio

from coord.testing.local.cluster import LocalCluster
from coord_client import connect
from coord_protocol.errors import UnknownState
from tests.e2e.bank import release_1, release_2, release_3
from tests.e2e.restoring import NewCluster, coord
from tests.waiting import until

pytestmark = [pytest.mark.ci, pytest.mark.e2e, pytest.mark.timeout(180)]

PAYMENTS = 15  # of each teller after each step


class Teller:
    """The processes that pay into one account, one after the other."""

    def __init__(self, servers: str, directory: Path, account: str) -> None:
        self.account = account
        self._servers = servers
        self._output = directory / account
        self._process: trio.Process | None = None

    @property
    def balances(self) -> list[int]:
        """The results of all acknowledged payments."""
        return [int(line) for line in self._output.read_text().split("\n")[:-1]]

    async def deploy(self, release: int, fee: int = 0) -> None:
        await self.stop()
        command = [sys.executable, "-m", "tests.e2e.bank", self._servers, str(release), self.account, str(fee)]
        with self._output.open("a") as output:
            self._process = await trio.lowlevel.open_process(command, stdin=subprocess.PIPE, stdout=output)
        await self.wait_for_payments()

    async def wait_for_payments(self) -> None:
        process, goal = self._process, len(self.balances) + PAYMENTS
        assert process is not None
        await until(lambda: len(self.balances) >= goal or process.returncode is not None)
        assert process.returncode is None, f"the teller of {self.account} has ended"

    async def stop(self) -> None:
        if self._process is not None:
            assert self._process.stdin is not None
            await self._process.stdin.aclose()
            assert await self._process.wait() == 0, f"the teller of {self.account} has failed"

    async def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            await self._process.wait()


async def wait_for_payments(tellers: list[Teller]) -> dict[str, int]:
    """Wait until each teller has made further payments, and return the acknowledged balances."""
    for teller in tellers:
        await teller.wait_for_payments()
    return {teller.account: teller.balances[-1] for teller in tellers}


async def deploy_all_releases(servers: str, tellers: list[Teller]) -> int:
    """Replace one process at a time. Return the number of payments without a fee."""
    for release, group in ((1, tellers), (2, tellers[:2]), (1, tellers[:2]), (2, tellers)):  # with a rollback
        for teller in group:
            await teller.deploy(release)
    async with connect(servers) as client:
        async with client.replicated("/bank", release_2.Bank) as bank:
            await bank.snapshot()  # release 3 does not know the command `Open`
            free_payments = 0
            for teller in tellers:
                await teller.stop()
                free_payments += len(teller.balances)
                await teller.deploy(3, fee=1)
            await bank.snapshot()
        with pytest.raises(UnknownState, match="fees"):  # a rollback would now drop data
            async with client.replicated("/bank", release_1.Bank):
                pass
    return free_payments


async def test_bank_survives_releases_a_rollback_and_a_restore(tmp_path: Path) -> None:
    new = NewCluster(tmp_path / "new")
    old = LocalCluster(tmp_path / "old", new.ports[:3], new.ports[3:])
    tellers = [Teller(old.servers, tmp_path, account) for account in ("ann", "bob", "eve")]
    async with old, new, AsyncExitStack() as stack:
        for teller in tellers:
            stack.push_async_callback(teller.kill)
        await old.start()
        free_payments = await deploy_all_releases(old.servers, tellers)

        before_backup = await wait_for_payments(tellers)
        await coord(old, "backup", tmp_path / "backup")
        after_backup = await wait_for_payments(tellers)
        await new.make(old, "restore", tmp_path / "backup")
        for member in old.members:
            await old.kill(member)
        await new.start()
        await wait_for_payments(tellers)
        for teller in tellers:
            await teller.stop()

        async with connect(new.servers) as client, client.replicated("/bank", release_3.Bank) as bank:
            final = {teller.account: teller.balances[-1] for teller in tellers}
            assert bank.state == release_3.Bank(final, fees=sum(final.values()) - free_payments)
    for teller in tellers:
        # Each payment adds 1, and only the restore takes the balance back.
        [restored] = [later - 1 for earlier, later in pairwise([0, *teller.balances]) if later != earlier + 1]
        assert before_backup[teller.account] <= restored < after_backup[teller.account]
