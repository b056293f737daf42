"""Python 3.14 gives each annotated class a function, unless its module postpones annotations.

So this file must not import `annotations` from `__future__`, as the other tests of rejections do.
"""

import sys
from dataclasses import dataclass

import replog
from replog.objects.old_rules.shadow import ShadowCopy
from tests.unit.objects.samples import apply
from tests.unit.objects.test_rejections import hosted


@dataclass
class Order:
    customer: str


def _annotate(_format):
    annotations = {}
    annotations["customer"] = str
    return annotations


if sys.version_info < (3, 14):
    _annotate.__name__ = "__annotate__"
    Order.__annotate_func__ = _annotate


class Shop(replog.Replicated):
    orders: dict[int, Order]

    def __init__(self) -> None:
        self.orders = {1: Order("ann")}

    @replog.command
    def cancel(self, number: int) -> None:
        def check(orders: dict[int, Order]) -> None:
            if number not in orders:
                raise ValueError("no such order")

        check(self.orders)
        del self.orders[number]


def test_a_rejection_needs_no_rollback_with_annotated_classes(monkeypatch):
    rollbacks = []
    monkeypatch.setattr(ShadowCopy, "undo", lambda *arguments: rollbacks.append(arguments))
    shop, machine = hosted(Shop())

    assert apply(machine, shop.cancel, 2).kind == "ValueError"
    assert not rollbacks
