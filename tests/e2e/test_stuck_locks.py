"""A payments service with stuck locks, as its operator sees it: in `coord top`, in the alerts, and in the history.

A real lock counts as stuck after a minute. Here that time is `SLOW`, for `coord top` and for the alert's rule.
"""

import re
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from itertools import count
from pathlib import Path
from typing import NamedTuple

import pytest
import trio

from coord.testing.local.cluster import running
from coord.testing.local.ports import LOOPBACK, free_ports
from coord_client import Client, WaitTimeout, connect
from tests.cli.commands import Shell
from tests.cli.tui.tmux import terminal, watching
from tests.server.monitoring.http_client import get, samples
from tests.server.monitoring.prometheus import ALERTS, promtool

pytestmark = [pytest.mark.e2e, pytest.mark.needs("tmux", "ps", "prometheus", "ci group")]

SLOW = 6  # seconds
REQUEST_TIMEOUT = 1.0  # seconds

HUNG = "/accounts/hung"
DEADLOCKED = ("/accounts/ann", "/accounts/bob")
HOT = "/ledger"


async def hold(client: Client, path: str, seconds: float, timeout: float | None = REQUEST_TIMEOUT) -> None:
    with suppress(WaitTimeout):
        async with client.lock(path, timeout=timeout):
            await trio.sleep(seconds)


async def serve_accounts(client: Client) -> None:
    async with trio.open_nursery() as nursery:
        for number in count():
            nursery.start_soon(hold, client, f"/accounts/{number % 500}", 0.5)
            await trio.sleep(0.02)


async def request_repeatedly(client: Client, path: str, timeout: float | None) -> None:
    while True:
        await hold(client, path, 0.05, timeout)


async def lead(client: Client) -> None:
    async with client.election("/scheduler"):
        await trio.sleep_forever()


async def transfer(client: Client, source: str, target: str, *, task_status: trio.TaskStatus[trio.Event]) -> None:
    """Lock two accounts in the given order, and wait for the caller's event in between."""
    async with client.lock(source):
        proceed = trio.Event()
        task_status.started(proceed)
        await proceed.wait()
        await hold(client, target, 0, timeout=None)


@asynccontextmanager
async def run_service(servers: str, *, has_faults: bool) -> AsyncIterator[None]:
    async with AsyncExitStack() as stack:
        web, hung, first, second = [
            await stack.enter_async_context(connect(servers, name=name)) for name in ("web", "hung", "pay-1", "pay-2")
        ]
        nursery = await stack.enter_async_context(trio.open_nursery())
        nursery.start_soon(serve_accounts, web)
        nursery.start_soon(lead, first)
        nursery.start_soon(lead, second)
        for _ in range(8):
            nursery.start_soon(request_repeatedly, web, HOT, None)

        if has_faults:
            await hung.lock(HUNG).acquire()
            events = [await nursery.start(transfer, first, *DEADLOCKED)]
            events.append(await nursery.start(transfer, second, *reversed(DEADLOCKED)))
            for event in events:
                assert isinstance(event, trio.Event)
                event.set()
        nursery.start_soon(request_repeatedly, web, HUNG, REQUEST_TIMEOUT)
        yield
        nursery.cancel_scope.cancel()


class Observations(NamedTuple):
    first_screen: str
    scrapes: list[dict[str, float]]
    history: str


async def observe_service(directory: Path, *, has_faults: bool) -> Observations:
    (http_port,) = free_ports(1)
    async with running(directory, 1, ["--http", f"{LOOPBACK}:{http_port}"]) as cluster, terminal(80, 24) as window:
        async with run_service(cluster.servers, has_faults=has_faults):
            await trio.sleep(SLOW + 0.5)
            scrapes = []
            for _ in range(3):
                _, _, body = await get(http_port, "/metrics")
                scrapes.append(samples(body.decode()))
            async with watching(cluster.servers, window, f"--slow {SLOW}"):
                screen = await window.until_shown("/scheduler", "1 holders")

        ended = await trio.to_thread.run_sync(Shell(cluster.servers).coord, "history", "/", "-r", "--since", "1h")
    return Observations(screen, scrapes, ended.text)


def assert_alerts(scrapes: list[dict[str, float]], directory: Path, *, expected: int) -> None:
    """Let Prometheus evaluate the real rule with one scrape per minute, and check the number of firing alerts."""
    import yaml

    rules = ALERTS.read_text(encoding="utf-8")
    assert "coord_lock_blocking_hold_seconds > 60" in rules
    (directory / "rules.yml").write_text(rules.replace("hold_seconds > 60", f"hold_seconds > {SLOW}"), encoding="utf-8")

    series = [
        {"series": name, "values": " ".join(str(scrape[name]) for scrape in scrapes)}
        for name in scrapes[0]
        if name.startswith(("coord_lock", "coord_role"))
    ]
    query = {
        "expr": 'count(ALERTS{alertname="CoordLockStuck", alertstate="firing"}) or vector(0)',
        "eval_time": f"{len(scrapes) - 1}m",
        "exp_samples": [{"labels": "{}", "value": expected}],
    }
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [query]}
    (directory / "case.yml").write_text(
        yaml.safe_dump({"rule_files": ["rules.yml"], "tests": [test]}), encoding="utf-8"
    )

    code, output = promtool("test", "rules", directory / "case.yml")
    assert code == 0, output


async def test_stuck_locks_are_on_the_first_screen_in_an_alert_and_in_the_history(tmp_path: Path) -> None:
    screen, scrapes, history = await observe_service(tmp_path, has_faults=True)

    first_rows = screen.splitlines()[3:6]
    flagged = [re.findall(r"! (\S+) +held for ≤?\w+ by ([\w-]+)", row) for row in first_rows]
    assert flagged == [[(HUNG, "hung")], [(DEADLOCKED[0], "pay-1")], [(DEADLOCKED[1], "pay-2")]], screen
    assert "3 problems" in screen

    assert_alerts(scrapes, tmp_path, expected=1)

    holds, waits = history.split("longest holds")[1].split("longest waits")
    assert len(history.splitlines()) < 40
    assert all(path in holds for path in (HUNG, *DEADLOCKED)), history
    assert HOT in waits, history


async def test_busy_service_without_faults_raises_no_flag_and_no_alert(tmp_path: Path) -> None:
    screen, scrapes, _ = await observe_service(tmp_path, has_faults=False)

    assert "/accounts/" in screen
    assert "problem" not in screen

    assert scrapes[-1]['coord_lock_waiters{subtree="/"}'] > 0, "the hot lock has a queue"
    assert_alerts(scrapes, tmp_path, expected=0)
