"""Status, four-letter words and metrics of a real server whose main process and two readers have one client each."""

import json
import os
import re
import signal
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from ssl import SSLContext

import pytest
import trio
from trio.testing import MockClock

from coord.admin.statistics import MAX_LISTED
from coord.local.cluster import running
from coord.local.ports import free_ports
from coord.readers.link import PROBE_INTERVAL, ReaderLink
from coord.server.readers import survey
from coord.server.readers.reporter import Figures
from coord_client import Client, connect
from coord_client.four_letter_words import ask
from coord_protocol.status import ReaderState, ServerStatus
from tests.admin.http_client import OPERATOR, SUPER_DIGEST, get, samples, scrape_until
from tests.certificates import Authority
from tests.e2e.clusters import TEST_TIMEOUT
from tests.replica.world import World

pytestmark = pytest.mark.ci


@dataclass
class Server:
    address: str
    port: int
    tls: SSLContext
    clients: list[Client] = field(default_factory=list)
    """The first client is the main process's."""

    async def word(self, word: str, tls: SSLContext | None = None) -> str:
        return await trio.to_thread.run_sync(ask, self.address, word, TEST_TIMEOUT, tls)

    async def status_when(self, condition: Callable[[ServerStatus], bool]) -> ServerStatus:
        while not condition(status := await self.clients[0].status()):
            await trio.sleep(0.02)
        return status


@asynccontextmanager
async def serving(directory: Path) -> AsyncIterator[Server]:
    (port,) = free_ports(1)
    authority = Authority(directory)
    papers = authority.issue("127.0.0.1")
    options = ["--readers", "2", "--admin", f"127.0.0.1:{port}", "--four-letter-words", "*"]
    (digest_file := directory / "super").write_text(SUPER_DIGEST)
    options += ["--super-digest-file", str(digest_file), "--tls-cert", str(papers.cert), "--tls-key", str(papers.key)]
    async with running(directory, 1, options) as cluster, AsyncExitStack() as stack:
        stack.enter_context(trio.fail_after(3 * TEST_TIMEOUT))
        server = Server(cluster.servers, port, authority.client_context())
        await scrape_until(port, "num_alive_connections 0")
        for _ in range(3):
            server.clients.append(await stack.enter_async_context(connect(server.address, session_timeout=60)))
            await server.status_when(lambda status: {each.state for each in status.readers} == {ReaderState.SERVING})
        yield server


async def test_numbers_and_lists_include_the_clients_of_readers(tmp_path: Path) -> None:
    async with serving(tmp_path) as server:
        clients = server.clients
        for number, client in enumerate(clients):
            await client.create(f"/{number}")
            await client.exists_and_watch("/shared")
            status = await client.status()  # a reader delegates it, so the main process has a proxy
            assert (status.connections, status.watches, status.latency.samples) == (3, number + 1, number + 1)
        assert [(each.number, each.connections, each.watches) for each in status.readers] == [(1, 1, 1), (2, 1, 1)]

        # A reader reports before it answers a status request, so its report lacks that reply. `srvr` gets new reports.
        await server.word("srvr")
        before = (await clients[2].status()).requests
        await trio.sleep(2 * PROBE_INTERVAL)  # the periodic reports must add nothing
        after = (await clients[2].status()).requests
        assert (after.received - before.received, after.sent - before.sent) == (1, 1)

        await clients[1].exists_and_watch("/new")
        assert f"/new\n\t{clients[1].session_id:#x}\n" in await server.word("wchp")
        assert await server.word("wchs") == "3 connections watching 2 paths\nTotal watches:4\n"
        await clients[2].exists_and_watch("/newer")
        _, _, by_path = await get(server.port, "/commands/watches_by_path", authorization=OPERATOR)
        assert "/newer" in json.loads(by_path)["path_to_session_ids"]
        assert (await server.word("dump")).count("sessionId") == 4

        await server.word("crst")
        await server.word("srst")
        await clients[1].exists("/")
        assert sorted(re.findall(r"recved=(\d+),sent=\d+,sid", await server.word("cons"))) == ["0", "0", "1"]
        assert "0/0.0/0\nReceived: 1\nSent: 1\nConnections: 4\n" in await server.word("stat")

        for number in range(MAX_LISTED):
            await clients[1].exists_and_watch(f"/many{number}")
        listed = await server.word("wchc")
        assert (listed.count("\t"), "and more" in listed) == (MAX_LISTED, True)

        await clients[2].set("/2", bytes(1024 * 1024 - 50))
        await clients[2].get("/2")
        async with connect(server.address):  # the main process's second client; a reader gets the next one
            assert "zk_coord_replies_too_long\t1\n" in await server.word("mntr", server.tls)


async def test_reader_that_hangs_and_is_replaced_is_visible_and_keeps_its_counters(tmp_path: Path) -> None:
    async with serving(tmp_path) as server:
        before = (await server.clients[1].status()).readers[0]
        assert before.pid is not None

        os.kill(before.pid, signal.SIGSTOP)
        await server.status_when(lambda status: status.readers[0].state is ReaderState.LAGGING)
        assert "zk_coord_readers\t2\nzk_coord_readers_serving\t1\n" in await server.word("mntr")
        with suppress(ProcessLookupError):
            os.kill(before.pid, signal.SIGKILL)
        status = await server.status_when(lambda status: status.readers[0].pid not in (None, before.pid))
        values = samples(await scrape_until(server.port, 'coord_reader_restarts_total{reader="1"} 1'))

        assert status.readers[0].requests >= before.requests > 0
        assert values["connection_drop_count"] == 1
        for name in "serving", "connections", "cpu_seconds_total", "resident_memory_bytes":
            assert values[f'coord_reader_{name}{{reader="2"}}'] > 0, name


@pytest.mark.parametrize("hangs", [False, True])
def test_flood_of_words_causes_few_messages_to_a_reader(hangs: bool) -> None:
    asking, record = survey.Survey(), survey.ReaderRecord(1, World().leader)
    sent: list[bytes] = []
    waits: list[float] = []

    def send(frame: bytes) -> None:
        sent.append(frame)
        if not hangs:
            record.on_figures(Figures(0.0, is_answer=True))

    def answer(asked_at: float) -> None:
        asking.reset_connections()
        waits.append(trio.current_time() - asked_at)

    async def flood() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(asking.run)
            for number in range(500):
                asking.add(number, "crst", partial(answer, trio.current_time()))
                await trio.sleep(1 / 500)
            await trio.sleep(1)
            nursery.cancel_scope.cancel()

    record.running = survey.Running(ReaderLink(send, pytest.fail), send, ())
    asking.records.append(record)
    trio.run(flood, clock=MockClock(autojump_threshold=0))

    assert len(waits) == 500
    assert len(sent) <= 2 * (1 / survey.MIN_PAUSE + 1)
    assert waits[0] == (survey.ANSWER_TIMEOUT if hangs else 0)
    assert max(waits[300:]) < 2 * survey.MIN_PAUSE, "only the first round waits for a reader that hangs"
