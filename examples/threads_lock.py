"""Threads that share one client and take turns under a lock. Start it twice: the processes take turns, too.

    python examples/threads_lock.py --servers 127.0.0.1:2181 --name w1

In each turn, a thread reads a number and writes the next one, in a transaction with the lock's fencing token. The
transaction fails if the lock was lost in the meantime. The sleep represents work that cannot be interrupted; the token
ensures that it does no harm.
"""

import argparse
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from coord_client import LockLost, NodeExists, Set
from coord_client.sync import Client, connect

LOCK, NUMBER = "/turns/lock", "/turns/number"


def take_turn(client: Client, name: str) -> str:
    """Add 1 to the number. Repeat this if the lock is lost."""
    while True:
        try:
            with client.lock(LOCK, name=name, timeout=60) as held:
                number = int(client.get(NUMBER).data) + 1
                time.sleep(0.01)
                client.transaction(held.fence(), Set(NUMBER, b"%d" % number))
                return f"{name} turn={number} token={held.token}"
        except LockLost as error:
            print(f"{name} again: {error}", flush=True)


def main() -> None:
    """Run the threads, with several turns each."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--servers", default="127.0.0.1:2181", help="host:port,host:port")
    parser.add_argument("--name", default="w1")
    parser.add_argument("--threads", type=int, default=4)
    parser.add_argument("--turns", type=int, default=5, help="number of turns per thread")
    options = parser.parse_args()

    with connect(options.servers, name=options.name) as client, ThreadPoolExecutor(options.threads) as threads:
        with suppress(NodeExists):  # from an earlier run
            client.create(NUMBER, b"0", make_parents=True)
        names = [f"{options.name}-{number}" for number in range(options.threads)] * options.turns
        for line in threads.map(lambda name: take_turn(client, name), names):
            print(line, flush=True)


if __name__ == "__main__":
    main()
