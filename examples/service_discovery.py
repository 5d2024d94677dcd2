"""Servers that register themselves, and a caller that finds them. Start several of them, and kill any server:

    python examples/service_discovery.py serve --name a      # then b, c, …, each in its own terminal
    python examples/service_discovery.py call

A server listens on a free port and registers it, with the number of calls that it has answered. The caller watches the
list of servers and calls the one with the fewest calls. After SIGTERM or Ctrl-C, a server disappears from the list at
once. A killed server disappears when its session expires; until then, the caller fails to connect and tries the next.
"""

import argparse
from contextlib import suppress

import anyio
from anyio.abc import SocketAttribute, SocketStream

from coord_client import ConnectionLost, connect, stop_on_signals
from coord_client.recipes import Service, ServiceRegistry

BASE = "/services"


async def serve(servers: str, name: str) -> None:
    listener = await anyio.create_tcp_listener(local_host="127.0.0.1")
    port = listener.extra(SocketAttribute.local_port)
    async with connect(servers, name=name, session_timeout=4.0) as client, stop_on_signals(client):
        service = Service("greeter", address="127.0.0.1", port=port, metadata={"calls": 0})
        async with ServiceRegistry(client, BASE).register(service) as registration:
            print(name, "serves", flush=True)

            async def answer(caller: SocketStream) -> None:
                async with caller:
                    with suppress(anyio.BrokenResourceError, ConnectionLost):
                        await caller.send(f"hello from {name}".encode())
                        await registration.update({"calls": registration.service.metadata["calls"] + 1})

            await listener.serve(answer)


async def call(servers: str, name: str) -> None:
    async with connect(servers, name=name) as client, ServiceRegistry(client, BASE).watch("greeter") as changes:
        async for instances in changes:  # the current list, then a new one after each start, end or call of a server
            print(len(instances), "servers", flush=True)
            for instance in sorted(instances, key=lambda each: each.metadata["calls"]):
                with suppress(OSError, anyio.EndOfStream):
                    async with await anyio.connect_tcp(str(instance.address), instance.port or 0) as server:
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
