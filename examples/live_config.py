"""A program whose configuration can change while it runs. Start it in one terminal, and change it in another:

    python examples/live_config.py
    python examples/live_config.py --set '{"greeting": "good evening", "pause": 0.2}'
    python examples/live_config.py --set '{"pause": "oops"}'

Each greeting uses the current configuration. An invalid configuration is reported, and the last valid one stays in use.
If all servers are down for a while, the program continues, and reports that its configuration may be old. If they are
down at its start, the program begins with the defaults.
"""

import argparse
from contextlib import suppress
from dataclasses import dataclass

import anyio

from coord_client import ConfigCache, connect

PATH = "/config/beat"


@dataclass(frozen=True)
class Settings:
    greeting: str = "hello"
    pause: float = 0.5


async def tell_changes(config: ConfigCache[Settings]) -> None:
    async with config.changes() as changes:
        async for state in changes:
            print("value", state.value, "live" if state.is_live else "may be old", flush=True)
            if state.refused is not None:
                print("refused", state.refused.data.decode(), repr(state.refused.error), flush=True)


async def main(servers: str, new: str | None) -> None:
    async with connect(servers, wait=False) as client:
        if new is not None:
            await client.put(PATH, new.encode(), make_parents=True)
            return
        async with client.config(PATH, Settings, default=Settings()) as config, anyio.create_task_group() as tasks:
            tasks.start_soon(tell_changes, config)
            while True:
                print(config.value.greeting, flush=True)
                await anyio.sleep(config.value.pause)


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--servers", default="127.0.0.1:2181", help="host:port,host:port")
    parser.add_argument("--set", dest="new", metavar="JSON", help="write this configuration and exit")
    with suppress(KeyboardInterrupt):
        anyio.run(main, *vars(parser.parse_args()).values())
