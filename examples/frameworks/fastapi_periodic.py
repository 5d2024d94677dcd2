"""FastAPI: all worker processes start a periodic task, and one of them runs it in each period.

    COORD_SERVERS=127.0.0.1:2181 uvicorn fastapi_periodic:app --workers 4

Other asyncio frameworks, such as Sanic, can start `client.once_per(…).run(clean_up)` as a background task.
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI

from coord_client import Run, connect

INTERVAL = float(os.environ.get("INTERVAL", "60"))  # seconds


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async def clean_up(run: Run) -> None:
        # Pass blocking work to `asyncio.to_thread`, because a blocked event loop sends no heartbeats.
        await client.create("/cleanups/cleanup-", sequence=True, make_parents=True)

    async with (
        connect(name=f"web {os.getpid()}") as client,
        client.once_per("/jobs/cleanup", INTERVAL).running(clean_up),
    ):
        yield


app = FastAPI(lifespan=lifespan)
