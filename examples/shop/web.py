"""A shop on FastAPI. Its workers share their state, a queue of mails and one scheduler.

A node cannot run inside the workers: each would need its own data directory, and a reload replaces
them. So the nodes are separate processes, and each worker has a client. In this directory:

    pip install -r requirements.txt
    replog up shop:objects --port 7001 &    # in production: `replog init shop:objects`
    export REPLOG_ENDPOINTS=127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003
    gunicorn web:app --worker-class asgi --workers 3 &
    curl -X PUT 'http://127.0.0.1:8000/prices/tea?cents=350'
    curl -X POST -H 'Idempotency-Key: basket-1' http://127.0.0.1:8000/orders/tea
    replog locks list
    pytest
"""

import asyncio
import logging
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import Depends, FastAPI, Header, HTTPException, Path, Query, Request
from fastapi.responses import JSONResponse
from shop import UnknownItem, objects

import replog
from replog.errors import SessionExpired, TryLater
from replog.objects import Job, Lease

REPORT_SECONDS = 60

logging.basicConfig(level=logging.INFO, format="%(asctime)s [%(process)d] %(message)s")
logger = logging.getLogger("shop")
shop, prices, mails = objects()


def connect() -> replog.ReplogClient:
    """The client finds its certificate through `REPLOG_CERTIFICATES`."""
    return replog.ReplogClient(os.environ["REPLOG_ENDPOINTS"].split(","))


async def send(text: str) -> None:
    logger.info("mail: %s", text)  # call your mail service here


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    def cache_prices(current: dict[str, int]) -> None:
        app.state.prices = current

    async def deliver(job: Job[str]) -> None:
        await send(job.item)

    async def schedule(lease: Lease) -> None:
        logger.info("the scheduler starts, with token %d", lease.token)
        try:
            while True:
                await asyncio.sleep(REPORT_SECONDS)
                await client.call(shop.report_sales)
        finally:
            logger.info("the scheduler stops")

    async with connect() as client:  # leaving the block ends the three loops
        app.state.client, app.state.prices = client, None
        client.watch(cache_prices, prices.all)
        client.work(mails, deliver, concurrency=4)
        client.lead("scheduler", schedule)
        yield


app = FastAPI(lifespan=lifespan)


async def client_of(request: Request) -> replog.ReplogClient:
    client: replog.ReplogClient = request.app.state.client
    return client


async def prices_of(request: Request) -> dict[str, int]:
    cached: dict[str, int] | None = request.app.state.prices
    if cached is None:
        raise HTTPException(503, "this worker has not reached the cluster yet")
    return cached


Client = Annotated[replog.ReplogClient, Depends(client_of)]


@app.get("/healthz", dependencies=[Depends(prices_of)])
async def health() -> str:
    return "ok"


@app.get("/prices")
async def list_prices(cached: Annotated[dict[str, int], Depends(prices_of)]) -> dict[str, int]:
    """Answer from this worker's cache, also in an outage."""
    return cached


@app.put("/prices/{item}", status_code=204)
async def put_price(client: Client, item: str, cents: Annotated[int, Query(ge=0, le=10**9)]) -> None:
    await client.call(prices.put, item, cents)


@app.post("/orders/{item}", status_code=201)
async def order(
    client: Client, item: str, idempotency_key: Annotated[str | None, Header(pattern=r"^[\w-]{1,200}$")] = None
) -> dict[str, int]:
    """For ten minutes, a retry with the same key gets the same number, from any worker.

    If your shop has accounts, put the customer's id before the key.
    """
    try:
        return {"order": await client.options(idempotency_key=idempotency_key).call(shop.order, item)}
    except UnknownItem:
        raise HTTPException(404, "there is no such item") from None
    except replog.IdempotencyKeyReused:
        raise HTTPException(422, "this Idempotency-Key belongs to another order") from None


@app.get("/orders/{number}")
async def show_order(client: Client, number: Annotated[int, Path(ge=0, lt=2**63)]) -> dict[str, str]:
    if (item := await client.read(shop.item_of, number)) is None:
        raise HTTPException(404, "there is no such order")
    return {"item": item}


@app.exception_handler(TryLater)
async def unavailable(_request: Request, _error: Exception) -> JSONResponse:
    return JSONResponse({"detail": "nothing was changed; try again"}, 503)


@app.exception_handler(replog.OutcomeUnknown)
@app.exception_handler(SessionExpired)
async def undecided(_request: Request, _error: Exception) -> JSONResponse:
    return JSONResponse({"detail": "the outcome is unknown; try again with the same Idempotency-Key"}, 504)


@app.exception_handler(Exception)
async def failed(request: Request, error: Exception) -> JSONResponse:
    """gunicorn's ASGI worker would not log the exception."""
    logger.error("%s %r has failed", request.method, request.url.path, exc_info=error)
    return JSONResponse({"detail": "internal error"}, 500)
