"""FastAPI: all worker processes start a periodic task, and one of them runs it in each period.

    COORD_SERVERS=127.0.0.1:2181 uvicorn fastapi_periodic:app --workers 4

Other asyncio frameworks, such as Sanic, can run `clean_up_periodically` as a background task in the same way.
"""

import asyncio
import logging
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI

from coord_client import Client, connect

INTERVAL = float(os.environ.get("INTERVAL", "60"))  # seconds


async def clean_up_periodically(client: Client) -> None:
    while True:
        try:
            async with client.once_per("/jobs/cleanup", INTERVAL, wait=True):
                # Pass blocking work to `asyncio.to_thread`, because a blocked event loop sends no heartbeats.
                await client.create("/cleanups/cleanup-", sequence=True, make_parents=True)
        except Exception:
            logging.getLogger(__name__).exception("the cleanup failed")
            await asyncio.sleep(1)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with connect(name=f"web {os.getpid()}") as client, asyncio.TaskGroup() as tasks:
        task = tasks.create_task(clean_up_periodically(client))
        yield
        task.cancel()


app = FastAPI(lifespan=lifespan)
