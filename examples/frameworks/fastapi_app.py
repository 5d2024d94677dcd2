"""FastAPI: the lifespan opens the client, and a dependency holds a lock during one request.

    COORD_SERVERS=127.0.0.1:2181 uvicorn fastapi_app:app
    curl -X POST '127.0.0.1:8000/orders/7?seconds=5'

`/orders` uses the async client, and `/invoices` the client for threads. An application needs only one of them.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import Depends, FastAPI, Request
from fastapi.responses import JSONResponse

from coord_client import Held, LockLost, OperationTimeout, WaitTimeout, connect, sync
from coord_client.sync import Held as SyncHeld


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[dict[str, object]]:
    async with connect(name="web") as client:
        sync_client = sync.connect(name="web, threads")
        try:
            yield {"client": client, "sync_client": sync_client}
        finally:  # the close waits for the requests that hold a lock, and those need the event loop to end
            await asyncio.to_thread(sync_client.close)


app = FastAPI(lifespan=lifespan)


@app.exception_handler(LockLost)
@app.exception_handler(WaitTimeout)
async def conflict(request: Request, error: Exception) -> JSONResponse:
    return JSONResponse({"error": type(error).__name__}, status_code=409)


@app.exception_handler(OperationTimeout)
async def outage(request: Request, error: Exception) -> JSONResponse:
    return JSONResponse({"error": type(error).__name__}, status_code=503)


@app.get("/healthz")
async def check_liveness(request: Request) -> JSONResponse:
    """Fail if a fatal error has closed a client. Pass during an outage of the cluster, which a restart cannot cure."""
    is_alive = not request.state.client.is_closed and not request.state.sync_client.is_closed
    return JSONResponse({"alive": is_alive}, status_code=200 if is_alive else 503)


async def order_lock(request: Request, number: int) -> AsyncIterator[Held]:
    async with request.state.client.lock(f"/locks/orders/{number}", timeout=0) as held:
        yield held


# With scope="function", the lock is released before the response is sent, so the response can report a lost lock.
@app.post("/orders/{number}")
async def ship(held: Annotated[Held, Depends(order_lock, scope="function")], seconds: float = 0) -> dict[str, int]:
    # Blocking work would stop the heartbeats here, and lose the lock. It belongs in an endpoint like `bill`.
    await asyncio.sleep(seconds)  # cancelled if the lock is lost
    return {"token": held.token}


def invoice_lock(request: Request, number: int) -> Iterator[SyncHeld]:
    with request.state.sync_client.lock(f"/locks/invoices/{number}", timeout=0) as held:
        yield held


@app.post("/invoices/{number}")
def bill(held: Annotated[SyncHeld, Depends(invoice_lock, scope="function")], seconds: float = 0) -> dict[str, int]:
    for _ in range(round(seconds * 10)):
        held.check()  # a thread cannot be cancelled, so it checks the lock before each step
        time.sleep(0.1)  # stands for one step; to pause, call `held.sleep`, which a loss or a close interrupts
    return {"token": held.token}
