"""The objects that the nodes host. `web.py` is the application that calls them."""

from datetime import timedelta

import replog
from replog.objects import Queue

REMINDER_DELAY = timedelta(days=1)


class UnknownItem(Exception):
    """The shop has no price for this item."""


class Prices(replog.Replicated):
    """The prices in cents. They are an object of their own, so no order wakes their watchers."""

    def __init__(self) -> None:
        self.cents: dict[str, int] = {}

    @replog.command
    def put(self, item: str, cents: int) -> None:
        self.cents[item] = cents

    @replog.query
    def all(self) -> dict[str, int]:
        return self.cents


class Shop(replog.Replicated):
    def __init__(self, prices: Prices, mails: Queue[str]) -> None:
        self.prices = prices
        self.mails = mails
        self.orders: dict[int, str] = {}
        self.unreported_cents = 0

    @replog.command
    def order(self, item: str) -> int:
        """Store an order and queue its mails, all or nothing. Return its number."""
        if item not in self.prices.cents:
            raise UnknownItem(item)
        number = len(self.orders) + 1
        self.orders[number] = item
        self.unreported_cents += self.prices.cents[item]
        self.mails.put(f"Thank you for order {number}")
        self.mails.put_later(f"How was order {number}?", delay_ms=REMINDER_DELAY // timedelta(milliseconds=1))
        return number

    @replog.command
    def report_sales(self) -> None:
        """Queue a mail with the sales since the last one, if there were any."""
        if self.unreported_cents:
            self.mails.put(f"Sales: {self.unreported_cents} cents")
            self.unreported_cents = 0

    @replog.query
    def item_of(self, number: int) -> str | None:
        return self.orders.get(number)


def objects() -> tuple[Shop, Prices, Queue[str]]:
    """The nodes host these. In a web worker, they only identify the methods to call."""
    prices, mails = Prices(), replog.named("mails", Queue[str]())
    return Shop(prices, mails), prices, mails
