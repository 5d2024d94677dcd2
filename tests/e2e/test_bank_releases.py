"""A replicated bank goes through three releases, a hotfix, a rollback and a restore, while its processes are killed.

Each payment puts a receipt into a queue. In the end, the test compares the receipts with the outcomes that the tellers
have reported, and computes the accounts from the receipts.
"""

import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterable
from contextlib import AsyncExitStack
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, Final

import pytest
import trio

from coord.testing.local.cluster import LocalCluster
from coord_client import Client, connect
from tests.e2e.bank.payments import BANK, RECEIPTS, RESERVE, TOTAL, Receipt
from tests.e2e.bank.releases import Account, DetailedAccount
from tests.e2e.restoring import NewCluster, coord
from tests.waiting import until

pytestmark = [pytest.mark.ci, pytest.mark.e2e, pytest.mark.timeout(180)]

PAYMENTS: Final = 10  # of each teller after each step

_hash_seeds = count(1)


class Worker:
    """The processes of one teller or auditor, one after the other. Each process orders its sets differently."""

    def __init__(self, servers: str, output: Path, role: str) -> None:
        self._servers = servers
        self._output = output
        self._role = role
        self._process: trio.Process | None = None
        self._lines: list[dict[str, Any]] = []

    @property
    def lines(self) -> list[dict[str, Any]]:
        """The reports of all processes until now."""
        self._lines += map(json.loads, self._output.read_text().split("\n")[len(self._lines) : -1])
        return self._lines

    async def deploy(self, release: str) -> None:
        """Replace the process, without waiting for the new process."""
        await self.kill()
        command = [sys.executable, "-m", "tests.e2e.bank", self._servers, release, self._role]
        environment = {**os.environ, "PYTHONHASHSEED": str(next(_hash_seeds))}
        with self._output.open("a") as output:
            self._process = await trio.lowlevel.open_process(
                command, stdin=subprocess.PIPE, stdout=output, env=environment
            )

    async def wait_for(self, condition: Callable[[list[dict[str, Any]]], object]) -> None:
        """Wait until the reports meet a condition."""
        process = self._process
        assert process is not None
        await until(lambda: condition(self.lines) or process.returncode is not None)
        assert process.returncode is None, f"{self._output.name} has ended"

    async def stop(self) -> None:
        assert self._process is not None
        assert self._process.stdin is not None
        await self._process.stdin.aclose()
        assert await self._process.wait() == 0, f"{self._output.name} has failed"

    async def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            await self._process.wait()


def ids_in(lines: Iterable[dict[str, Any]], outcome: str) -> set[str]:
    """Return the payments that were reported with an outcome. Each payment is "unknown" when it begins."""
    return {line["id"] for line in lines if line["outcome"] == outcome}


def has_payments(start: int, lines: list[dict[str, Any]]) -> bool:
    """Return whether the reports from the index `start` on have `PAYMENTS` acknowledged payments."""
    return len(ids_in(lines[start:], "done")) >= PAYMENTS


def has_refund(lines: Iterable[dict[str, Any]]) -> bool:
    return any(line["outcome"] == "done" and line["receipt"]["kind"] == "refund" for line in lines)


class Bank:
    """Three tellers, and an auditor that runs release 1.0 from the start to the end."""

    def __init__(self, servers: str, directory: Path) -> None:
        self.tellers = [Worker(servers, directory / f"teller-{number}", "teller") for number in range(3)]
        self.auditor = Worker(servers, directory / "auditor", "auditor")

    @property
    def lines(self) -> list[dict[str, Any]]:
        """The reports of all tellers."""
        return [line for teller in self.tellers for line in teller.lines]

    async def deploy(self, *releases: str | None) -> None:
        """Kill each teller for which a release is given, and start that release."""
        for teller, release in zip(self.tellers, releases, strict=True):
            if release is not None:
                await teller.deploy(release)
        await self.wait_for_payments()

    async def wait_for_payments(self) -> None:
        """Wait until each teller has made further payments, and the auditor has seen other balances."""
        seen = len(self.auditor.lines)
        for teller, start in [(teller, len(teller.lines)) for teller in self.tellers]:
            await teller.wait_for(partial(has_payments, start))
        await self.auditor.wait_for(lambda lines: len(lines) > seen)


async def deploy_all_releases(bank: Bank, cluster: LocalCluster) -> None:
    """Run different releases side by side, and kill servers meanwhile."""
    await bank.deploy("1.0", "1.0", "1.0")
    await bank.tellers[0].wait_for(lambda lines: len(ids_in(lines, "AttributeError")) >= 3)
    await bank.deploy("1.1", None, None)  # the hotfix
    await bank.tellers[0].wait_for(has_refund)

    leader = await cluster.leader()
    await cluster.kill(leader)
    await bank.deploy(None, "2.0", "2.0")
    await cluster.start(leader)
    await bank.deploy(None, None, "3.0")

    for member in cluster.members:
        await cluster.kill(member)
    await cluster.start()
    await bank.deploy("3.0", "3.0", None)
    await bank.deploy("1.1", "2.0", None)  # the rollback


async def read_receipts(client: Client) -> list[Receipt]:
    """Return the jobs of the queue in their order."""
    names = sorted(await client.get_children(f"{RECEIPTS}/items"))
    return [Receipt(**json.loads((await client.get(f"{RECEIPTS}/items/{name}")).data)) for name in names]


def accounts_after(receipts: list[Receipt]) -> dict[str, DetailedAccount]:
    """Execute the payments one after the other, and check that each payment has seen the result of the earlier ones."""
    accounts = {RESERVE: DetailedAccount(TOTAL)}
    for receipt in receipts:
        if receipt.kind == "open":
            assert receipt.target not in accounts, f"{receipt} has opened an account that exists"
            accounts[receipt.target] = DetailedAccount()
        source, target = accounts[receipt.source], accounts[receipt.target]
        source.balance -= receipt.amount
        target.balance += receipt.amount
        assert source.balance >= 0, receipt
        assert target.balance == receipt.balance, receipt
        if receipt.release >= "2.0":
            source.payments += 1
        if receipt.release >= "3.0":
            source.payees.add(receipt.target)
        if receipt.kind == "close":
            assert accounts.pop(receipt.source).balance == 0, receipt
    return accounts


def without_times(accounts: dict[str, DetailedAccount]) -> dict[str, tuple[int, int, set[str]]]:
    return {key: (each.balance, each.payments, each.payees) for key, each in accounts.items()}


async def test_bank_survives_releases_a_hotfix_a_rollback_and_a_restore(tmp_path: Path) -> None:
    new = NewCluster(tmp_path / "new")
    old = LocalCluster(tmp_path / "old", new.ports[:3], new.ports[3:])
    bank = Bank(old.servers, tmp_path)
    async with old, new, AsyncExitStack() as stack:
        for worker in (*bank.tellers, bank.auditor):
            stack.push_async_callback(worker.kill)
        await old.start()
        async with connect(old.servers) as client, client.replicated(BANK, Account) as first:
            await first.set(RESERVE, Account(TOTAL))
        await bank.auditor.deploy("1.0")
        await deploy_all_releases(bank, old)

        done_before_backup = ids_in(bank.lines, "done")
        await coord(old, "backup", tmp_path / "backup")
        begun_before_backup = ids_in(bank.lines, "unknown")
        await bank.wait_for_payments()
        await new.create_directories(old, "restore", tmp_path / "backup")
        for member in old.members:
            await old.kill(member)
        undone = ids_in(bank.lines, "done") - begun_before_backup
        begun_before_restore = ids_in(bank.lines, "unknown")
        await new.start()
        await bank.wait_for_payments()
        for teller in bank.tellers:
            await teller.stop()

        async with connect(new.servers) as client, client.replicated(BANK, DetailedAccount) as last:
            accounts, receipts = dict(last.items()), await read_receipts(client)
        balances = {key: account.balance for key, account in accounts.items()}
        await bank.auditor.wait_for(lambda lines: lines[-1]["balances"] == balances)
        await bank.auditor.stop()

    assert {line["total"] for line in bank.lines + bank.auditor.lines} == {TOTAL}
    assert without_times(accounts) == without_times(accounts_after(receipts))

    paid = {receipt.id: receipt for receipt in receipts}
    outcomes = {line["id"]: line["outcome"] for line in bank.lines}
    results = {line["id"]: Receipt(**line["receipt"]) for line in bank.lines if "receipt" in line}
    assert len(paid) == len(receipts), "no payment is repeated"
    assert {outcomes[each] for each in paid} <= {"done", "unknown"}, "no failed payment is carried out"
    assert done_before_backup | (results.keys() - begun_before_restore) <= paid.keys(), "no payment is lost"
    assert undone
    assert undone.isdisjoint(paid), "no payment that the restore has undone is carried out again"
    assert [each for each in paid.keys() & results.keys() if paid[each] != results[each]] == []
