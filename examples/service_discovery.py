"""Servers that register themselves, and a caller that finds them. Start several of them, and kill any server:

    python examples/service_discovery.py serve --name a      # then b, c, …, each in its own terminal
    python examples/service_discovery.py call

A server listens on a free port and registers it, with the number of calls that it has answered. The caller follows the
list of servers and calls the one with the fewest calls. After SIGTERM or Ctrl-C, a server disappears from the list at
once. A killed server disappears when its session expires; until then, the caller fails to connect and tries the next.
"""

import argparse
from contextlib import suppress
from dataclasses import dataclass

import anyio
from anyio.abc import SocketAttribute, SocketStream

from coord_client import ConnectionLost, NodeExists, connect, stop_on_signals

GREETERS = "/services/greeter"


@dataclass
class Greeter:
    address: str
    port: int
    calls: int = 0


async def serve(servers: str, name: str) -> None:
    listener = await anyio.create_tcp_listener(local_host="127.0.0.1")
    own = Greeter("127.0.0.1", listener.extra(SocketAttribute.local_port))
    async with (
        connect(servers, name=name, session_timeout=4.0) as client,
        stop_on_signals(client),
        client.replicated(GREETERS, Greeter) as greeters,
        greeters.register(name, own),
    ):
        print(name, "serves", flush=True)

        async def answer(caller: SocketStream) -> None:
            async with caller:
                # NodeExists: a newer server has registered this name, and its record must stay.
                with suppress(anyio.BrokenResourceError, ConnectionLost, NodeExists):
                    await caller.send(f"hello from {name}".encode())
                    own.calls += 1
                    await greeters.set(name, own)

        await listener.serve(answer)


async def call(servers: str, name: str) -> None:
    async with connect(servers, name=name) as client, client.replicated(GREETERS, Greeter) as greeters:
        while True:
            print(len(greeters), "servers", flush=True)  # reads come from memory, and follow each change
            for greeter in sorted(greeters.values(), key=lambda each: each.calls):
                with suppress(OSError, anyio.EndOfStream):
                    async with await anyio.connect_tcp(greeter.address, greeter.port) as server:
                        print((await server.receive()).decode(), flush=True)
                        break
            await anyio.sleep(0.2)


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("role", choices=["serve", "call"])
    parser.add_argument("--servers", default="127.0.0.1:2181", help="host:port,host:port")
    parser.add_argument("--name", default="a", help="name of this process")
    options = parser.parse_args()
    with suppress(KeyboardInterrupt):
        anyio.run(serve if options.role == "serve" else call, options.servers, options.name)
