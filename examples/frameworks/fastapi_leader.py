"""FastAPI with several workers: exactly one of them runs a background task, and all of them start without coord.

COORD_SERVERS=127.0.0.1:2181 uvicorn --workers 2 fastapi_leader:app
"""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI

from coord_client import connect
from coord_client.recipes import Leadership


async def send_reminders(leadership: Leadership) -> None:
    """Runs in one process at a time. It is cancelled before another process starts it."""
    while True:
        print(f"process {os.getpid()} sends reminders, with token {leadership.token}", flush=True)
        await asyncio.sleep(60)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with connect(wait=False) as client, client.election("/web/reminders").running(send_reminders):
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/")
async def home() -> str:
    return "served, with or without coord"
