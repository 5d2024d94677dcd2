"""Machines of clients: they connect the client library to the simulated network, and can be paused."""

from collections import deque
from collections.abc import AsyncIterator, Container, Iterable, Iterator
from contextlib import asynccontextmanager
from random import Random
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

import anyio
import trio
from trio.lowlevel import Task

from coord.sim.network.streams import Wire
from coord.sim.timing.scheduler import Pause, Scheduler
from coord_client import Client, connect
from coord_protocol.address import Address

if TYPE_CHECKING:
    from coord.sim.cluster import SimulatedCluster


def client_address_of(member: int) -> Address:
    """Return the address at which a member serves clients."""
    return Address(f"10.1.0.{member}", 2181)


class Host:
    """Machine with one client. Its clock shows true time; those of the servers drift against it."""

    def __init__(self, number: int, cluster: "SimulatedCluster", scheduler: Scheduler) -> None:
        self.number = number
        self.cluster = cluster
        self.scheduler = scheduler
        self.rng = Random(cluster.rng.getrandbits(64))
        self.tasks: WeakSet[Task] = WeakSet()
        """Tasks that run on this machine. So do their children."""
        self.is_operator = False
        """Whether it connects through the servers' operator sockets."""
        self.is_off = False
        """Whether the machine is lost: it sends nothing, not even the end of a connection."""
        self._pauses: list[Pause] = []
        cluster.hosts[number] = self

    @asynccontextmanager
    async def connect(self, members: Iterable[int], **options: Any) -> AsyncIterator[Client]:
        """Call `coord_client.connect` with the addresses of these members."""
        addresses = ",".join(str(client_address_of(member)) for member in members)
        async with connect(addresses, dial=self.dial, rng=self.rng, **options) as client:
            client.start_soon(self._add_background_tasks)
            yield client

    async def _add_background_tasks(self) -> None:
        """Add the parent of all background tasks of the client. Must run as one of them."""
        _, parent, *_ = with_parents(trio.lowlevel.current_task())
        self.tasks.add(parent)

    async def dial(self, address: Address) -> "SimulatedSocket":
        """Open a connection. The address of a former member leads to a present one, as a host name would."""
        self.tasks.add(trio.lowlevel.current_task())
        if self.is_off:
            await trio.sleep_forever()
        socket = SimulatedSocket(self, int(address.host.rpartition(".")[2]))
        try:
            await socket.wait_open()
        except BaseException:
            await socket.aclose()
            raise
        return socket

    def pause(self, spared: Container[Task] = ()) -> None:
        """Stop the tasks of this machine, as SIGSTOP does. `spared`: tasks that do not count as its own."""

        def is_paused(task: Task) -> bool:
            own = [one for one in with_parents(task) if one in self.tasks and one not in spared]
            # A nursery outside of this machine that is cancelled must be able to end, as after a failed assertion.
            return bool(own) and not any(
                one.parent_nursery and one.parent_nursery.cancel_scope.cancel_called for one in with_parents(own[-1])
            )

        self._pauses.append(is_paused)
        self.scheduler.queue.pause(is_paused)

    def resume(self) -> None:
        while self._pauses:
            self.scheduler.queue.resume(self._pauses.pop())


def with_parents(task: Task) -> Iterator[Task]:
    yield task
    while task.parent_nursery is not None:
        task = task.parent_nursery.parent_task
        yield task


class SimulatedSocket:
    """Client's end of a connection: a `ByteStream` for the client library, and a `ClientEnd` for the network."""

    def __init__(self, host: Host, member: int) -> None:
        self._host = host
        self._streams = host.cluster.streams
        self._received: deque[bytes] = deque()
        self._waiting = trio.lowlevel.ParkingLot()
        self._is_open = self._is_closed = False
        self._wire = self._streams.dial(
            host.number, f"10.0.0.{host.number}", self, host.cluster.member_at(member), host.is_operator
        )

    async def wait_open(self) -> None:
        await self._waiting.park()
        if not self._is_open:
            raise ConnectionRefusedError("connection refused")

    async def receive(self, max_bytes: int = 0) -> bytes:
        if self._received or self._is_closed:
            await trio.lowlevel.checkpoint()
        else:
            await self._waiting.park()
        if not self._received:
            raise anyio.EndOfStream
        return self._received.popleft()

    async def send(self, item: bytes) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        if self._is_closed:
            raise anyio.BrokenResourceError
        if not self._host.is_off:
            self._streams.send_up(self._wire, item)

    async def aclose(self) -> None:
        if not self._is_closed and not self._host.is_off:
            self._streams.close_client_end(self._wire)
        self.on_closed(self._wire)

    # -- called by the network

    def on_open(self, wire: Wire) -> None:
        if not self._is_open:
            self._is_open = True
            self._waiting.unpark_all()

    def on_data(self, wire: Wire, data: bytes) -> None:
        self._host.cluster.trace.note(self._host.cluster.timeline.now, "to client", wire.client, wire.id, data)
        self._received.append(data)
        self._waiting.unpark_all()

    def on_closed(self, wire: Wire) -> None:
        self._is_closed = True
        self._waiting.unpark_all()
