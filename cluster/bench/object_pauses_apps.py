"""The applications of the benchmark of pauses: the same orders as dataclasses and as models."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Any, Final

import pydantic

import replog

_OPENING: Final = datetime.fromisoformat("2030-01-01T08:00")


@dataclass
class Line:
    product: str
    price: Decimal


@dataclass
class Order:
    customer: str
    placed: datetime
    lines: list[Line]
    status: str = "open"


class LineModel(pydantic.BaseModel):
    product: str
    price: Decimal


class OrderModel(pydantic.BaseModel):
    customer: str
    placed: datetime
    lines: list[LineModel]
    status: str = "open"


class Shop(replog.Replicated):
    orders: dict[int, Any]

    def __init__(self) -> None:
        self.orders = {}
        self.visits = 0

    def _classes(self) -> tuple[Callable[..., Any], Callable[..., Any]]:
        """Return the classes of an order and of its lines."""
        raise NotImplementedError

    @replog.command
    def fill(self, first: int, end: int) -> None:
        order, line = self._classes()
        for number in range(first, end):
            lines = [line(product=f"product {each % 89}", price=Decimal(each % 997)) for each in (number, 3 * number)]
            placed = _OPENING + timedelta(seconds=number)
            self.orders[number] = order(customer=f"customer {number}", placed=placed, lines=lines)

    @replog.command
    def visit(self) -> None:
        self.visits += 1

    @replog.command
    def cancel(self, number: int) -> None:
        """Fail after a change, which takes the full rollback."""
        self.orders[number].status = "cancelled"
        raise ValueError("the order has been sent")


class DataclassShop(Shop):
    orders: dict[int, Order]

    def _classes(self) -> tuple[type[Order], type[Line]]:
        return Order, Line


class PydanticShop(Shop):
    orders: dict[int, OrderModel]

    def _classes(self) -> tuple[type[OrderModel], type[LineModel]]:
        return OrderModel, LineModel
