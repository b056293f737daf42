"""A shop served by several gunicorn workers, which share its stock and a queue of orders.

A node cannot run inside the workers: each would need its own data directory, and a reload replaces
them. So the nodes run as separate processes, and each worker has a client. With replog installed:

    pip install flask gunicorn
    replog up shop_gunicorn:objects --port 7001 &    # in production: `replog serve` on each machine
    gunicorn shop_gunicorn:app --workers 4 --pid gunicorn.pid &
    curl -X POST http://127.0.0.1:8000/stock/tea/10
    curl -X POST http://127.0.0.1:8000/orders/tea
    kill -HUP $(cat gunicorn.pid)                    # new workers, same state
    curl http://127.0.0.1:8000/

`--preload`, `--threads` and `--worker-class gevent` work too.
"""

import os

from flask import Flask

import replog.blocking
from replog.objects import Queue


class SoldOut(Exception):
    """The product is not in stock."""


class Stock(replog.Replicated):
    """The number of items of each product."""

    def __init__(self) -> None:
        self.items: dict[str, int] = {}

    @replog.command
    def add(self, product: str, count: int) -> int:
        self.items[product] = self.items.get(product, 0) + count
        return self.items[product]

    @replog.command
    def take(self, product: str) -> None:
        if not self.items.get(product):
            raise SoldOut(product)
        self.items[product] -= 1

    @replog.query
    def all(self) -> dict[str, int]:
        return self.items


def objects() -> tuple[Stock, Queue[str]]:
    """The objects that the nodes host. In a worker, they only identify the methods to call."""
    return Stock(), replog.named("orders", Queue[str]())


stock, orders = objects()
# The client connects on its first request, which is after gunicorn has forked the worker.
client = replog.blocking.ReplogClient(os.environ.get("REPLOG_ENDPOINTS", "127.0.0.1:7001").split(","))
app = Flask(__name__)


@app.post("/stock/<product>/<int:count>")
def restock(product: str, count: int) -> dict[str, int]:
    return {product: client.call(stock.add, product, count)}


@app.post("/orders/<product>")
def order(product: str) -> tuple[dict[str, object], int]:
    try:
        client.call(stock.take, product)
    except SoldOut:
        return {"error": f"{product} is sold out"}, 409
    return {"order": client.call(orders.put, product), "worker": os.getpid()}, 201


@app.get("/")
def overview() -> dict[str, object]:
    return {"stock": client.read(stock.all), "orders": client.read(orders.qsize), "worker": os.getpid()}
