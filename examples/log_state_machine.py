"""A state machine on a `Log`, which sells each seat of a theatre once.

    python examples/log_state_machine.py A7 ann
    python examples/log_state_machine.py A7 bob

Each process appends its command to the log, and applies all commands in the log's order. Prefer `client.replicated`,
unless you need the commands themselves. A state machine has three demands, and coord checks none of them:

* `apply` must be deterministic. It must not use a clock, a random number, a file or the order of a set. Put such values
  into the command. Otherwise the processes get different states, without any error.
* A command must keep its meaning in all releases, because each new process applies the old commands again. Even a bug
  fix changes the past. So add a new type of command, and send it only when all processes know it.
* The log must stay short. A new process replays the whole log, and the servers keep it in memory. A long-lived program
  must save its state with the log's position, call `Log.truncate`, and start from the saved state.
"""

import argparse
import json

import anyio

from coord_client import connect
from coord_client.recipes import Log


def apply(seats: dict[str, str], command: dict[str, str]) -> None:
    """Change `seats`, which has the customer of each reserved seat, by one command."""
    match command:
        case {"type": "reserve", "seat": seat, "customer": customer}:
            seats.setdefault(seat, customer)
        case _:  # a process that skipped the command would have another state than the newer release
            raise ValueError(f"unknown command {command}; run a newer release")


async def main(servers: str, seat: str, customer: str) -> None:
    async with connect(servers) as client:
        log = Log(client, "/reservations")
        position = await log.append(json.dumps({"type": "reserve", "seat": seat, "customer": customer}).encode())

        seats: dict[str, str] = {}
        async for entry in log.follow():
            apply(seats, json.loads(entry.data))
            if entry.position == position:  # a service would keep following the log
                break
        print(f"{customer} gets {seat}" if seats[seat] == customer else f"{seat} belongs to {seats[seat]}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("seat")
    parser.add_argument("customer")
    parser.add_argument("--servers", default="127.0.0.1:2181", help="host:port,host:port")
    given = parser.parse_args()
    anyio.run(main, given.servers, given.seat, given.customer)
