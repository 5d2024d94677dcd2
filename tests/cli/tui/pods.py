"""The pods of a service that delivers webhooks, for the picture of `coord top`. Some of them are in trouble.

    COORD_SERVERS=127.0.0.1:2181 uv run python -m tests.cli.tui.pods api-6c9d7f5b84-h7n2q   # until it is killed

The beginning of a pod's name decides what the pod does.
"""

import sys
from itertools import count

import trio

from coord_client import Client, Held, Item, connect

FROZEN = "search-indexer-0"
"""The pod that the caller freezes, so that its session runs out."""

PODS = (
    "webhooks-worker-7d9f8b6c5d-x2k4p",
    "webhooks-worker-7d9f8b6c5d-m8q7z",
    "webhooks-worker-7d9f8b6c5d-t5w9c",
    "billing-cron-5f7c8d9b46-9fj2l",
    "billing-cron-5f7c8d9b46-kd83v",
    "api-6c9d7f5b84-h7n2q",
    "api-6c9d7f5b84-r4b6s",
    "api-6c9d7f5b84-z3v8d",
    FROZEN,
)
SESSION_TIMEOUT = 20.0  # seconds
DEAD_LETTERS = 74


async def work(client: Client) -> None:
    async def hold(held: Held) -> None:
        await held.wait_for_stop()

    async def deliver(item: Item[bytes]) -> None:
        if b"initech" in item.value:
            raise ConnectionError("503 from hooks.initech.example")
        await trio.sleep(3600 if b"hooli" in item.value else 0.8)

    deliveries = client.queue("/webhooks/deliveries", max_attempts=1)
    async with (
        client.election("/webhooks/scheduler").running(hold),
        client.partitions("/webhooks/shards", range(12)).running(hold),
        deliveries.running(deliver),
        deliveries.running(deliver),
        client.queue("/mail/outbox").running(deliver),
    ):
        while True:
            async with client.lock("/webhooks/egress", permits=2):
                await trio.sleep(4)


async def bill(client: Client) -> None:
    async with client.once_per("/billing/daily-report", 86_400):
        pass
    async with client.lock("/billing/locks/invoice-run"):
        await trio.sleep_forever()


async def serve(client: Client) -> None:
    await client.create(f"/services/api/{client.name.rpartition('-')[2]}", ephemeral=True, make_parents=True)
    for number in count():
        async with client.lock("/accounts/acme/settings"):
            await client.queue("/webhooks/deliveries").put(_event("acme", number))
            await client.queue("/mail/outbox").put(b"welcome")
            await trio.sleep(1.5)


async def index(client: Client) -> None:
    async with client.lock("/search/locks/reindex"):
        await trio.sleep_forever()


async def add_bad_jobs(client: Client) -> None:
    """Add jobs that fail, and one job that hangs, and jobs for which no pod runs."""
    await client.queue("/exports/pdf").put_all([b"march", b"april", b"may"])
    failing = [_event("initech", number) for number in range(DEAD_LETTERS)]
    await client.queue("/webhooks/deliveries").put_all([_event("hooli", 0), *failing])


def _event(customer: str, number: int) -> bytes:
    return f'{{"customer": "{customer}", "event": "invoice.paid", "id": {4100 + number}}}'.encode()


async def main(name: str) -> None:
    run = {"webhooks": work, "billing": bill, "api": serve, "search": index}[name.partition("-")[0]]
    async with connect(name=name, session_timeout=SESSION_TIMEOUT) as client:
        await run(client)


if __name__ == "__main__":
    trio.run(main, sys.argv[1])
