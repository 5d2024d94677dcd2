"""A program whose configuration can change while it runs. Start it in one terminal, and change it in another:

    python examples/live_config.py
    python examples/live_config.py --set '{"greeting": "good evening", "pause": 0.2}'
    python examples/live_config.py --set '{"pause": "oops"}'

Each greeting uses the current configuration. An invalid configuration is reported, and the last valid one stays in use.
If all servers are down for a while, the program continues, and reports that its configuration may be old.
"""

import argparse
import json
from contextlib import suppress
from typing import Any

import anyio

from coord_client import NodeExists, connect
from coord_client.recipes import ConfigCache

PATH = "/config/beat"


def parse(data: bytes) -> dict[str, Any]:
    """Parse a configuration. Missing fields have defaults; any exception means that it is invalid."""
    given = json.loads(data)
    return {"greeting": str(given.get("greeting", "hello")), "pause": float(given.get("pause", 0.5))}


async def tell_changes(config: ConfigCache[dict[str, Any]]) -> None:
    async with config.changes() as changes:
        async for state in changes:
            print("value", json.dumps(state.value), "live" if state.is_live else "may be old", flush=True)
            if state.refused is not None:
                print("refused", state.refused.data.decode(), repr(state.refused.error), flush=True)


async def main(servers: str, new: str | None) -> None:
    async with connect(servers) as client:
        if new is not None:
            try:
                await client.create(PATH, new.encode(), make_parents=True)
            except NodeExists:
                await client.set(PATH, new.encode())
            return
        cache = ConfigCache(client, PATH, parse=parse, default=parse(b"{}"))
        async with cache as config, anyio.create_task_group() as tasks:
            tasks.start_soon(tell_changes, config)
            while True:
                print(config.value["greeting"], flush=True)
                await anyio.sleep(config.value["pause"])


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--servers", default="127.0.0.1:2181", help="host:port,host:port")
    parser.add_argument("--set", dest="new", metavar="JSON", help="write this configuration and exit")
    with suppress(KeyboardInterrupt):
        anyio.run(main, *vars(parser.parse_args()).values())
