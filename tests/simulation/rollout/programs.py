"""Generates successive releases of a shop, as the source of real `Replicated` classes."""

from __future__ import annotations

from dataclasses import dataclass, replace

_SOURCE = """
import json
import uuid
from dataclasses import dataclass, field

import replog
import shop_settings

{removed_fields}
@dataclass
class Order:
    cents: int
    city: str
{fields}

{removed_attributes}
class Shop(replog.Replicated):
    def __init__(self) -> None:
        self.orders: dict[int, Order] = {{}}
        self.waiting: dict[int, bool] = {{}}
        self.cities: set[str] = set()
{attributes}

    @replog.query
    def view(self) -> str:
        found = {{name: repr(sorted(each) if isinstance(each, set) else each) for name, each in vars(self).items()}}
        found["orders"] = repr(list(self.orders))
        for number, order in self.orders.items():
            found |= {{f"{{name}} of {{number}}": repr(each) for name, each in vars(order).items()}}
        return json.dumps(found)

    @replog.command
    def order(self, number: int, address: dict[str, str]) -> tuple[str, str]:
        before = self.view()
        self.orders[number] = order = Order({price}, address.get("city"))
        self.cities.add(str(order.city))
        if {requeues}:
            self.waiting.pop(number, None)
        self.waiting[number] = True
{effects}
        return before, self.view()
{methods}
"""
_CANCEL = """
    @replog.command
    def cancel(self, number: int) -> tuple[str, str]:
        before = self.view()
        self.waiting.pop(number, None)
        return before, self.view()
"""
_MIGRATION = """
    @replog.migration({version})
    def fill_{name}(self) -> None:
        self.{name} = 1000 * len(self.orders)
"""


@dataclass(frozen=True)
class Release:
    price: int = 119
    requeues: bool = False
    """Whether a repeated order moves to the end of a dict. Nothing else shows the difference."""
    can_cancel: bool = False
    fields: tuple[str, ...] = ("tax0",)
    attributes: tuple[str, ...] = ("count0",)
    migrated: tuple[str, ...] = ()
    """Further attributes, which a migration fills in."""
    removed_fields: tuple[str, ...] = ()
    removed_attributes: tuple[str, ...] = ()

    @property
    def source(self):
        def removed(names):
            return f"@replog.removed(*{names})" if names else ""

        counters, taxes = (*self.attributes, *self.migrated), [each for each in self.fields if each.startswith("tax")]
        migrations = [_MIGRATION.format(version=at, name=each) for at, each in enumerate(self.migrated, 2)]
        types = {True: "int = 0", False: "uuid.UUID = field(default_factory=replog.uuid4)"}
        effects = [*(f"order.{each} = 7" for each in taxes), *(f"self.{each} += 1" for each in counters)]
        return _SOURCE.format(
            price=self.price,
            requeues=self.requeues,
            fields="\n".join(f"    {each}: {types[each in taxes]}" for each in self.fields),
            attributes="\n".join(f"        self.{each} = 0" for each in counters),
            effects="\n".join(f"        {each}" for each in effects),
            methods=_CANCEL * self.can_cancel + "".join(migrations),
            removed_fields=removed(self.removed_fields),
            removed_attributes=removed(self.removed_attributes),
        )

    def followed_by(self, **changes):
        """Return the release with `changes`, which keeps each removal declared, also if it ends."""
        new = replace(self, **changes)
        return replace(
            new,
            removed_fields=tuple(sorted({*self.fields} - {*new.fields} | {*self.removed_fields})),
            removed_attributes=tuple(sorted({*self.attributes} - {*new.attributes} | {*self.removed_attributes})),
        )

    def removes_again(self, old):
        """Return the paths that this release removes, and that `old` has added anew."""
        attributes = {*old.attributes} & {*old.removed_attributes} - {*self.attributes}
        fields = {*old.fields} & {*old.removed_fields} - {*self.fields}
        return sorted([*(f"Shop.{each}" for each in attributes), *(f"Shop.orders[].{each}" for each in fields)])

    def rolled_back_to(self, old):
        return self.followed_by(**vars(old) | {"migrated": self.migrated})


CHANGES = {
    "body": lambda old, _: {"price": old.price + 1},
    "order of a dict": lambda old, _: {"requeues": not old.requeues},
    "command": lambda old, _: {"can_cancel": not old.can_cancel},
    "added field": lambda old, number: {"fields": (*old.fields, f"tax{number}")},
    "added id": lambda old, number: {"fields": (f"id{number}", *old.fields)},
    "removed field": lambda old, _: {"fields": old.fields[1:]},
    "added attribute": lambda old, number: {"attributes": (*old.attributes, f"count{number}")},
    "removed attribute": lambda old, _: {"attributes": old.attributes[1:]},
    "migration": lambda old, number: {"migrated": (*old.migrated, f"total{number}")},
}


def changed(release, changes, number=1):
    """Return the successor of `release`. `number` makes the names that it adds unique."""
    for name in changes:
        release = release.followed_by(**CHANGES[name](release, number))
    return release
