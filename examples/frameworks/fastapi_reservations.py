"""FastAPI: a reservation service. A booking reserves a device with a lease, which any process can renew or release.

    COORD_SERVERS=127.0.0.1:2181 uvicorn --workers 2 fastapi_reservations:app &
    booking=$(uuidgen)
    curl -X POST "127.0.0.1:8000/devices/7/reserve?booking=$booking"
    curl -X POST "127.0.0.1:8000/devices/7/renew?booking=$booking"
    curl -X POST "127.0.0.1:8000/devices/7/return?booking=$booking"

A reservation lasts 15 minutes. Renew it every 5 minutes, because a renewal can take as long as the session timeout.

The caller chooses the booking's id, so it can repeat a request whose response was lost. The id is not a secret: a real
service must also check that the booking belongs to the caller.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated
from uuid import UUID

from fastapi import Depends, FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse

from coord_client import Client, CoordError, Held, Lease, LockLost, WaitTimeout, connect


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[dict[str, Client]]:
    async with connect() as client:  # uses COORD_PROFILE or COORD_SERVERS
        yield {"client": client}


app = FastAPI(lifespan=lifespan)


@app.exception_handler(CoordError)
async def ask_for_retry(request: Request, error: CoordError) -> JSONResponse:
    """Handle errors such as the `OperationTimeout` of a try-lock whose server has not answered within a second."""
    return JSONResponse({"detail": f"{type(error).__name__}: repeat the request with the same booking"}, 503)


async def get_lease(request: Request, device: int, booking: UUID) -> Lease[Held]:
    client: Client = request.state.client
    return client.lock(f"/devices/{device}", timeout=0).lease(str(booking))


Reservation = Annotated[Lease[Held], Depends(get_lease)]


@app.post("/devices/{device}/reserve")
async def reserve(lease: Reservation) -> dict[str, int]:
    try:
        return {"token": await lease.acquire(ttl=900)}
    except WaitTimeout:
        raise HTTPException(409, "the device is in use") from None


@app.post("/devices/{device}/renew")
async def renew(lease: Reservation) -> dict[str, int]:
    try:
        return {"token": await lease.renew(ttl=900)}
    except LockLost:
        raise HTTPException(410, "the reservation has ended") from None


@app.post("/devices/{device}/return")
async def return_device(lease: Reservation) -> dict[str, bool]:
    return {"released": await lease.release()}
