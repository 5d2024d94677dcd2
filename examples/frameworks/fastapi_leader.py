"""FastAPI: one worker runs a background task, and all send mails. Workers start even if coord is down.

    COORD_SERVERS=127.0.0.1:2181 uvicorn --workers 2 fastapi_leader:app

On SIGTERM, a worker hands over its leadership and finishes its current items.
"""

import asyncio
import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI

from coord_client import Item, Leadership, connect


async def send_reminders(leadership: Leadership) -> None:
    """Runs in one process at a time. It ends before another process starts it."""
    while not leadership.should_stop():
        # Pass blocking work to `asyncio.to_thread`, as `send_mail` does.
        print(f"process {os.getpid()} sends reminders, with token {leadership.token}", flush=True)
        await leadership.sleep(60)  # returns early when the function should stop


def deliver(mail: bytes) -> None:
    """Runs in a thread, because a blocked event loop sends no heartbeats. It continues even if its item is lost."""
    time.sleep(float(mail))  # stands for the work


async def send_mail(item: Item[bytes]) -> None:
    """Runs for up to four mails at a time in each process. A graceful shutdown gives them 20 s to finish."""
    print(f"process {os.getpid()} begins {item.name}", flush=True)
    await asyncio.to_thread(deliver, item.value)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with (
        connect(wait=False) as client,
        client.queue("/web/mails").running(send_mail, concurrency=4),
        client.election("/web/reminders").running(send_reminders),  # ends first, so the next leader does not wait
    ):
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/")
async def home() -> str:
    return "served, with or without coord"
