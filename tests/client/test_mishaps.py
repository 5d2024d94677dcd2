"""A client, deployed with mutual TLS and a renewable password, meets a mishap while it holds an unrelated lock.

The simulator has no TLS and no second event loop, so these tests use a real server and real sockets.
"""

import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing
from functools import partial
from typing import Final, NamedTuple

import anyio
import pytest

from coord.testing.local.ports import LOOPBACK, free_ports
from coord_client import Client, Grant
from coord_client.renewal import RENEWAL_TIMEOUT, Identities, Renewable, Tls, tls_files
from tests.certificates import Authority, tls_options
from tests.client.client_world import WAYS, ClientWorld
from tests.client.in_threads import Threads
from tests.client.relay import Relay, relaying
from tests.servers import coord_command, serving
from tests.waiting import WAIT_TIMEOUT, until

pytestmark = [pytest.mark.e2e, pytest.mark.ci]

SESSION_TIMEOUT: Final = 6.0  # seconds; one mishap blocks the event loop for a third of it
LOGIN: Final = [("sasl", "ann:secret")]


class SecureServer(NamedTuple):
    address: str
    client_tls: Tls


class Surroundings:
    """The network and the secret store of one client."""

    def __init__(self, relay: Relay) -> None:
        self.relay = relay
        self.read_store: Callable[[], Identities] = lambda: LOGIN
        self.auth = Renewable("the password", self._read_password)

    def _read_password(self) -> Identities:
        return self.read_store()


Mishap = Callable[[Client, Surroundings], Awaitable[None]]


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecureServer]:
    directory = tmp_path_factory.mktemp("server")
    authority = Authority(directory)
    users = directory / "users.json"
    users.touch(0o600)
    users.write_text('{"ann": "secret"}')
    address = f"{LOOPBACK}:{free_ports(1)[0]}"
    options = (*tls_options(authority, authority.issue(LOOPBACK)), "--sasl-users", str(users), "--required-auth=none")
    with serving(coord_command(address, directory, *options), address, directory):
        yield SecureServer(address, tls_files(authority.pem, authority.issue("ann@example.org").both))


async def end_connection_as_a_ping_is_due(client: Client, around: Surroundings) -> None:
    def cut_and_block_loop(_: object) -> None:
        around.relay.cut()
        time.sleep(SESSION_TIMEOUT / 3)

    _, watch = await client.exists_and_watch("/trigger")
    await client.create("/trigger")
    await anyio.sleep(0.1)  # lets the reader return to the socket
    watch.add_callback(cut_and_block_loop)  # runs at once, in the client's event loop


async def damage_a_tls_record(client: Client, around: Surroundings) -> None:
    around.relay.cut(last_bytes=b"\x17\x03\x03\x00\x20" + bytes(32))


async def rotate_password_in_a_slow_store(client: Client, around: Surroundings) -> None:
    def read_slowly() -> Identities:
        time.sleep(3 * RENEWAL_TIMEOUT)
        return LOGIN

    around.read_store = lambda: [("sasl", "ann:outdated")]
    around.auth.renew()
    around.read_store = read_slowly
    around.relay.cut()


async def break_the_store(client: Client, around: Surroundings) -> None:
    def fail() -> Identities:
        raise LookupError("the store is sealed")

    around.read_store = fail
    around.relay.cut()


async def call_from_other_loops(client: Client, around: Surroundings) -> None:
    async def lead(leadership: Grant) -> None:
        await leadership.wait_for_stop()

    async def follow_states() -> None:
        client.states()

    async def expect_refusal(call: Callable[[], Awaitable[object]]) -> None:
        with anyio.fail_after(5), pytest.raises(RuntimeError, match="belongs to another event loop"):
            await call()

    lock = client.lock("/used")
    config_scope = client.config("/afterwards", default=b"")
    _, watch = await client.exists_and_watch("/afterwards")
    await client.queue("/jobs").put(b"")
    async with (
        lock as held,
        client.queue("/jobs").take() as item,
        client.watch("/afterwards") as changes,
        config_scope as config,
        config.changes() as versions,
    ):
        calls: list[Callable[[], Awaitable[object]]] = [
            client.lock("/free").acquire,
            lock.acquire,
            partial(lock.__aexit__, None, None, None),
            partial(config_scope.__aexit__, None, None, None),
            lambda: client.election("/leader").running(lead).__aenter__(),
            held.wait_lost,
            item.consume,
            watch.wait,
            changes.next,
            versions.next,
            follow_states,
        ]
        for call in calls:
            for backend in "asyncio", "trio":
                await anyio.to_thread.run_sync(partial(anyio.run, expect_refusal, call, backend=backend))
    around.relay.cut()  # wakes any wait that a refused call has left behind


MISHAPS: Final[dict[Mishap, tuple[str, ...]]] = {
    end_connection_as_a_ping_is_due: WAYS,
    damage_a_tls_record: WAYS,
    rotate_password_in_a_slow_store: WAYS,
    break_the_store: WAYS,
    call_from_other_loops: ("trio", "asyncio"),  # any thread may call the client for threads
}
"""The mishaps, each with the APIs in which it can happen. Each mishap ends the connection."""


@pytest.mark.parametrize(("mishap", "way"), [(mishap, way) for mishap, ways in MISHAPS.items() for way in ways])
def test_client_keeps_its_lock_and_works_after_a_mishap(server: SecureServer, mishap: Mishap, way: str) -> None:
    async def run(world: ClientWorld, around: Surroundings) -> None:
        async with world.connect(tls=server.client_tls, auth=around.auth, session_timeout=SESSION_TIMEOUT) as client:
            unrelated = await client.lock("/unrelated").acquire()

            await mishap(client, around)

            await until(lambda: client.session.connections > 1 or client.is_closed)
            async with client.lock("/free", timeout=WAIT_TIMEOUT):
                await client.put("/afterwards", b"")
            unrelated.check()

    with relaying(server.address) as relay, closing(Threads()) as threads:
        world = ClientWorld(relay.address, is_coord=True, threads=threads if way == "threads" else None)
        anyio.run(run, world, Surroundings(relay), backend="trio" if way == "trio" else "asyncio")
