"""A program whose configuration can change while it runs. Start it in one terminal, and change it in another:

    python examples/live_config.py
    python examples/live_config.py --set '{"greeting": "good evening", "pause": 0.2}'
    python examples/live_config.py --set '{"pause": "oops"}'

Each greeting uses the current configuration. An invalid configuration is reported, and the last valid one stays in use.
If all servers are down for a while, the program keeps running and reports that its configuration may be stale. If they
are down when it starts, it begins with the defaults.
"""

import argparse
from contextlib import suppress
from dataclasses import dataclass

import anyio

from coord_client import ConfigCache, connect

PATH = "/config/beat"
MAX_PAUSE = 60  # seconds; a corrected configuration takes effect only after the current pause


@dataclass(frozen=True)
class Settings:
    greeting: str = "hello"
    pause: float = 0.5

    def __post_init__(self) -> None:
        # An error here rejects the new configuration before the program uses it.
        if not self.greeting.isprintable():
            raise ValueError("greeting must be printable")
        if not 0 < self.pause <= MAX_PAUSE:
            raise ValueError(f"pause must be above 0 and at most {MAX_PAUSE} seconds")


async def print_changes(config: ConfigCache[Settings]) -> None:
    async with config.changes() as changes:
        async for state in changes:
            freshness = "live" if state.is_live else "may be old"
            print("value", state.value, freshness, flush=True)
            if state.refused is not None:
                print("refused", state.refused.data, repr(state.refused.error), flush=True)


async def main(servers: str | None, new_config: str | None) -> None:
    async with connect(servers, wait=False) as client:
        if new_config is not None:
            await client.put(PATH, new_config.encode(), make_parents=True)
            return

        async with client.config(PATH, Settings, default=Settings()) as config, anyio.create_task_group() as tasks:
            tasks.start_soon(print_changes, config)
            while True:
                print(config.value.greeting, flush=True)
                await anyio.sleep(config.value.pause)


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--servers", help="host:port,host:port (default: COORD_SERVERS, COORD_PROFILE or localhost)")
    parser.add_argument("--set", dest="new_config", metavar="JSON", help="write this configuration and exit")
    options = parser.parse_args()
    with suppress(KeyboardInterrupt):
        anyio.run(main, options.servers, options.new_config)
