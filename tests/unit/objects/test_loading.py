"""A stored field comes back as it was stored, whatever the hooks of its class do now."""

import enum
from dataclasses import InitVar, dataclass, field
from io import BytesIO
from types import SimpleNamespace

import attrs
import msgspec
import pydantic
import pytest

import replog
from replog.errors import IncompatibleSchema
from replog.objects import Counter, Dict
from replog.objects.binding import method_of
from replog.objects.encoding.mistyped import AttributeCodec
from tests.unit.objects.samples import apply, hosting, snapshot

RULES = SimpleNamespace(rate=2, least=0, ids=None)


def priced(net):
    if net < RULES.least:
        raise ValueError("too cheap")
    return net * RULES.rate


@dataclass
class Computed:
    net: int
    total: int = field(init=False)

    def __post_init__(self):
        self.total = priced(self.net)


@dataclass(slots=True)
class WithInitVar:
    net: InitVar[int]
    total: int = 0

    def __post_init__(self, net):
        self.total = priced(net)


@dataclass(frozen=True)
class Frozen:
    net: int
    totals: list[int] = field(default_factory=list)

    def __post_init__(self):
        object.__setattr__(self, "unstored", str(self.net))
        self.totals.append(priced(self.net))


@attrs.define
class Converted:
    net: int = attrs.field(converter=priced, validator=lambda _, __, value: priced(value))


@attrs.frozen
class Derived:
    net: int
    total: int = attrs.field(init=False)

    def __attrs_post_init__(self):
        object.__setattr__(self, "total", priced(self.net))


class Model(pydantic.BaseModel):
    net: int
    _total: int = 0

    def model_post_init(self, _):
        self._total = priced(self.net)


@pydantic.dataclasses.dataclass
class Validated:
    net: int

    def __post_init__(self):
        self.net = priced(self.net)


class Struct(msgspec.Struct, tag=True, rename="upper"):
    net: int

    def __post_init__(self):
        self.net = priced(self.net)


def ledger(cls):
    class Ledger(replog.Replicated):
        def __init__(self) -> None:
            self.rows: dict[int, list[cls | None]] = {}

        @replog.command
        def add(self, count: int) -> dict[int, list[cls | None]]:
            self.rows = {number: [cls(net=number), None] for number in range(1, count + 1)}
            return self.rows

    return Ledger()


@pytest.mark.parametrize("rule", ["rate", "least"])
@pytest.mark.parametrize("count", [1, 50])
@pytest.mark.parametrize("cls", [Computed, WithInitVar, Frozen, Converted, Derived, Model, Validated, Struct])
def test_neither_a_node_nor_a_caller_recomputes_a_value(cls, count, rule, monkeypatch):
    machine = hosting(old := ledger(cls))
    (result,) = machine.apply_batch(1, 1, 0, [method_of(old.add).encode_exact(count)])
    stored = snapshot(machine)
    monkeypatch.setattr(RULES, rule, 1000)

    hosting(new := ledger(cls)).restore(BytesIO(stored))

    assert len(new.rows) == count
    assert new.rows == old.rows == method_of(new.add).decode_result(result)
    assert getattr(new.rows[1][0], "__dict__", None) == getattr(old.rows[1][0], "__dict__", None)


def loaded(hint, value):
    return AttributeCodec("a test", hint, lambda: True).load(msgspec.msgpack.encode(value))


@pytest.mark.parametrize("count", [1, 50])
def test_a_hook_still_completes_an_added_field(count):
    assert [each.totals for each in loaded(list[Frozen], [{"net": 4}] * count)] == [[8]] * count


def test_a_value_whose_hook_fails_before_it_has_rebuilt_an_attribute_is_refused(monkeypatch):
    @dataclass(frozen=True)
    class Indexed:
        net: int

        def __post_init__(self):
            object.__setattr__(self, "unstored", priced(self.net))

    monkeypatch.setattr(RULES, "least", 5)
    with pytest.raises(msgspec.DecodeError, match="too cheap"):
        loaded(Indexed, {"net": 4})


def test_a_hook_that_draws_an_id_from_another_object_does_so_once(monkeypatch):
    @dataclass(frozen=True)
    class Numbered:
        net: int

        def __post_init__(self):
            object.__setattr__(self, "net", RULES.ids.inc())

    monkeypatch.setattr(RULES, "ids", Counter())
    machine = hosting([rows := ledger(Numbered), RULES.ids])

    assert apply(machine, rows.add, 3)[3][0].net == 3
    snapshot(machine)
    assert RULES.ids.value == 3


def test_a_stored_member_is_not_read_as_the_fallback_of_its_enum():
    class Lenient(enum.Enum):
        OPEN = 1

        @classmethod
        def _missing_(cls, _):
            return cls.OPEN

    full = enum.Enum("Status", ["OPEN", "PAID"])
    machine = hosting(old := Dict[int, full]())
    apply(machine, old.set, 1, full.PAID)

    with pytest.raises(IncompatibleSchema, match="Invalid enum value 2"):
        hosting(Dict[int, Lenient]()).restore(BytesIO(snapshot(machine)))


def test_loading_a_struct_registers_no_subclass_of_it():
    registered = []

    class Event(Struct):
        def __init_subclass__(cls):
            registered.append(cls)

    assert loaded(Event, {"NET": 4}).net == 4
    assert not registered
