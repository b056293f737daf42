"""Generates the releases of a shop with several objects, and has a plain model of that shop."""

from __future__ import annotations

import re
from dataclasses import dataclass, field, replace

_HOOK = """
        assert self.net >= {least}
        self.notes.append("priced")
        put(self, "total", self.net * (100 + {vat}))
"""
_FIELDS = "    net: int\n    status: Status\n    notes: list[str]\n"
IDIOMS = {
    "dataclass": f"@dataclass\nclass Order:\n{_FIELDS}    total: int = field(init=False)\n"
    f"    def __post_init__(self):{_HOOK}",
    "frozen": f"@dataclass(frozen=True)\nclass Order:\n{_FIELDS}    total: int = 0\n"
    f"    def __post_init__(self):\n        put(self, 'unstored', self.net){_HOOK}",
    "InitVar": f"@dataclass(slots=True)\nclass Order:\n{_FIELDS}    total: int = 0\n    rebate: InitVar[int] = 0\n"
    f"    def __post_init__(self, rebate):{_HOOK}",
    "attrs": f"@attrs.define\nclass Order:\n{_FIELDS}    total: int = attrs.field(default=0, converter=abs)\n"
    f"    def __attrs_post_init__(self):{_HOOK}",
    "pydantic": f"class Order(pydantic.BaseModel):\n{_FIELDS}    total: int = 0\n"
    f"    @pydantic.model_validator(mode='after')\n    def price(self):{_HOOK}        return self\n",
    "msgspec": f"class Order(msgspec.Struct):\n{_FIELDS}    total: int = 0\n    def __post_init__(self):{_HOOK}",
}
_HEAD = """
import enum, json
from dataclasses import InitVar, dataclass, field
import attrs, msgspec, pydantic, replog
from replog.objects import Queue

def put(record, name, value):
    (setattr if isinstance(record, msgspec.Struct) else object.__setattr__)(record, name, value)

class Status(enum.Enum):
    OPEN = "open"
    {member}
    @classmethod
    def _missing_(cls, value):
        return cls.OPEN

#total
{order}

#Stock
class Stock(replog.Replicated):
    def __init__(self) -> None:
        self.taken = 0
    @replog.command
    def take(self, count: int) -> None:
        self.taken += count
"""
_SHOP = """
#orders
class {name}(replog.Replicated):
    def __init__(self) -> None:
        self.orders: dict[int, Order] = {{}}
        self.till = 0
        {tally} = 0

    #amount
    @replog.command
    def order(self, number: int, amount: int) -> tuple[int, str]:
        stock.take(1)
        mails.put(number)
        self.orders[number] = Order(net=amount + {least}, status=list(Status)[-1], notes=[])
        self.till += amount * {unit}
        {tally} = getattr(self, "tally", 0) + 1
        if amount % 4 == 0:
            raise LookupError("declined")
        return 100 * {vat} + {least}, list(Status)[-1].value

    @replog.query
    def view(self) -> str:
        rows = [[n, it.{net}, it.total, it.status.value, it.notes] for n, it in self.orders.items()]
        queued = [job.item for job in mails.jobs.values()]
        return json.dumps([rows, self.till / {unit}, stock.taken, queued, getattr(self, "tally", None)])
{migrations}
"""
_TAIL = """
stock, mails = Stock(), replog.named("mails", Queue[int]())
def objects():
    return [Shop(), stock, mails]
"""
_NEW_NAMES = {"total": "gross", "orders": "book", "amount": "cost", "Stock": "Depot"}


@dataclass(frozen=True)
class Release:
    idiom: str
    vat: int = 19
    least: int = 0
    """The smallest net price that the hook accepts."""
    unit: int = 1
    has_tally: bool = False
    has_member: bool = False
    renamed: tuple[str, ...] = ()
    migration: str = ""
    base: int = 1
    """The version of the state before `migration`."""
    previous: Release | None = None

    def _shop(self, name):
        extra = (", previous=Previous", ", old") if self.previous else ("", "")
        migration = f"    @replog.migration({self.base + 1}{extra[0]})\n    def migrate(self{extra[1]}):\n"
        text = _SHOP.format(
            name=name,
            tally="self.tally" if self.has_tally else "_",
            net="unstored" if self.idiom == "frozen" else "net",
            migrations=f"{migration}        {self.migration}" if self.migration else "",
            **vars(self),
        )
        return self.previous._shop("Previous") + text if self.previous else text

    @property
    def source(self):
        order = IDIOMS[self.idiom].format(**vars(self))
        text = _HEAD.format(member="HELD = 'held'" * self.has_member, order=order) + self._shop("Shop") + _TAIL
        for old in self.renamed:
            new = _NEW_NAMES[old]
            declaration = f"@replog.renamed_from({'' if old == 'Stock' else new + '='}{old!r})"
            text = re.sub(rf"\b{old}\b", new, text).replace(f"#{new}", declaration)
        return text

    def undoing(self, bad, version):
        """Return this release with the migration that takes the state of `bad` back."""
        migration = f"self.till = old.till // {bad.unit}"
        bad = replace(bad, vat=self.vat, least=self.least)  # both classes use this release's `Order`
        return replace(
            self, previous=bad, base=version - 1, migration=migration, renamed=bad.renamed, has_member=bad.has_member
        )


_COUNTS, _IN_CENTS = "self.tally = len(self.orders)", "self.till *= 100"
CHANGES = {
    "tax rate": ({"vat": 91}, {"vat": 21}),
    "stricter hook": ({"least": 50}, {"least": 20}),
    "enum member": ({"has_member": True}, {}),
    **{f"renamed {name}": ({"renamed": (name,)}, {}) for name in _NEW_NAMES},
    "all renamed": ({"renamed": tuple(_NEW_NAMES)}, {}),
    "filling migration": ({"has_tally": True, "migration": "self.tally = -1000"}, {"migration": _COUNTS}),
    "converting migration": ({"unit": 100, "migration": _IN_CENTS}, {}),
    "failing migration": ({"unit": 100, "migration": "1 / 0"}, {"migration": _IN_CENTS}),
}
"""What the bad release changes, and what the corrected release changes in turn."""


@dataclass
class Model:
    """Runs each successful command once, and never stores or loads anything."""

    rows: list = field(default_factory=list)
    till: int = 0

    def order(self, number, amount, rules, status):
        vat, least = divmod(rules, 100)
        self.rows.append([number, amount + least, (amount + least) * (100 + vat), status, ["priced"]])
        self.till += amount

    def reopen(self):
        for row in self.rows:
            row[3] = "open"

    def view(self):
        return [self.rows, self.till, len(self.rows), [row[0] for row in self.rows]]
