"""Threads that share one client and increment a number under a lock. Start it twice: the lock also spans processes.

    python examples/threads_lock.py --name w1

While it holds the lock, a thread reads the number and writes the next one, in a transaction that is fenced by the lock.
The transaction fails if the lock was lost in the meantime. The sleep stands for work that cannot be interrupted, and
the fence ensures that such work does no harm.
"""

import argparse
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

from coord_client import LockLost, NodeExists, Set
from coord_client.sync import Client, connect

LOCK = "/increments/lock"
NUMBER = "/increments/number"


def increment(client: Client, name: str) -> str:
    """Add 1 to the number, and return a line that reports it. Retry if the lock is lost.

    The lock can also be lost just after the transaction has committed. The retry then adds 1 again, so retry only work
    that may be repeated.
    """
    while True:
        try:
            with client.lock(LOCK, name=name, timeout=60) as held:
                number = int(client.get(NUMBER).data) + 1
                time.sleep(0.01)
                client.transaction(held.fence(), Set(NUMBER, b"%d" % number))
                return f"{name} number={number} token={held.token}"
        except LockLost as error:
            print(f"{name} again: {error}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--servers", help="host:port,host:port (default: COORD_SERVERS, COORD_PROFILE or localhost)")
    parser.add_argument("--name", default="w1")
    parser.add_argument("--threads", type=int, default=4)
    parser.add_argument("--increments", type=int, default=5, help="number of increments per thread")
    options = parser.parse_args()

    with connect(options.servers, name=options.name) as client, ThreadPoolExecutor(options.threads) as threads:
        with suppress(NodeExists):  # from an earlier run
            client.create(NUMBER, b"0", make_parents=True)

        thread_names = [f"{options.name}-{number}" for number in range(options.threads)]
        for line in threads.map(partial(increment, client), thread_names * options.increments):
            print(line, flush=True)


if __name__ == "__main__":
    main()
