"""Servers that register themselves, and a caller that finds them. Start several of them, and kill any server:

    python examples/service_discovery.py serve --name a      # then b, c, …, each in its own terminal
    python examples/service_discovery.py call

A server listens on a free port and registers it, with the number of calls that it has answered. The caller follows the
list of servers and calls the one with the fewest calls. After SIGTERM or Ctrl-C, a server disappears from the list at
once. A killed server disappears when its session expires; until then, the caller fails to connect and tries the next.
The caller skips malformed records, and keeps using its last list while coord is down.
"""

import argparse
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_address

import anyio
from anyio.abc import SocketAttribute, SocketStream

from coord_client import CoordError, InvalidRecord, NoAuth, connect, stop_on_signals

GREETERS = "/services/greeter"
MAX_PORT = 65535
CALL_TIMEOUT = 2.0  # seconds; without it, one server that hangs would block the caller


@dataclass
class Greeter:
    address: str
    port: int
    calls: int = 0

    def __post_init__(self) -> None:
        # An error here makes the record invalid, so that callers skip it.
        ip_address(self.address)
        if not 0 < self.port <= MAX_PORT:
            raise ValueError(f"{self.port} is not a port")


async def serve(servers: str | None, name: str) -> None:
    listener = await anyio.create_tcp_listener(local_host="127.0.0.1")
    port = listener.extra(SocketAttribute.local_port)
    record = Greeter("127.0.0.1", port)
    async with (
        connect(servers, name=name, session_timeout=4.0) as client,
        stop_on_signals(client),
        client.replicated(GREETERS, Greeter) as greeters,
        greeters.register(name, record),
    ):
        print(name, "serves", flush=True)

        async def answer(caller: SocketStream) -> None:
            async with caller:
                with suppress(anyio.BrokenResourceError):
                    await caller.send(f"hello from {name}".encode())

            record.calls += 1
            # The count is only a hint, so keep serving if coord is down or a newer server has registered this name.
            with suppress(CoordError):
                await greeters.set(name, record, timeout=CALL_TIMEOUT)

        await listener.serve(answer)


def read_valid(snapshot: Mapping[str, Greeter]) -> Iterator[Greeter]:
    """Yield the usable records. `values()` would fail for all servers if one record is malformed or unreadable."""
    for name in snapshot:
        try:
            yield snapshot[name]
        except (InvalidRecord, NoAuth) as error:
            print(f"skipping {name}: {error}", flush=True)


async def call_any(greeters: Iterable[Greeter]) -> None:
    """Call the server with the fewest calls. If that fails, try the next one."""
    for greeter in sorted(greeters, key=lambda greeter: greeter.calls):
        with anyio.move_on_after(CALL_TIMEOUT), suppress(OSError, anyio.EndOfStream, anyio.BrokenResourceError):
            async with await anyio.connect_tcp(greeter.address, greeter.port) as server:
                greeting = await server.receive()
                print(greeting.decode(errors="replace"), flush=True)
                return


async def call(servers: str | None, name: str) -> None:
    async with connect(servers, name=name) as client, client.replicated(GREETERS, Greeter) as greeters:
        while True:
            print(len(greeters), "servers", flush=True)  # reads come from a local cache, which follows each change
            await call_any(read_valid(greeters.snapshot()))
            await anyio.sleep(0.2)


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("role", choices=["serve", "call"])
    parser.add_argument("--servers", help="host:port,host:port (default: COORD_SERVERS, COORD_PROFILE or localhost)")
    parser.add_argument("--name", default="a", help="name of this process")
    options = parser.parse_args()
    role = serve if options.role == "serve" else call
    with suppress(KeyboardInterrupt):
        anyio.run(role, options.servers, options.name)
