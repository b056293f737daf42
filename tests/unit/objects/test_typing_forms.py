"""The typing forms of Python 3.12 to 3.15. The step `newest-python` runs all of them."""

import linecache
import sys
from io import BytesIO
from types import ModuleType

import pytest

from replog.cluster_version import NEWEST_VERSION
from replog.errors import WrongClass
from replog.objects.encoding.values import ValueCodec
from tests.unit.objects.samples import snapshot
from tests.unit.objects.test_conversions import at_version, call
from tests.unit.objects.value_samples import exact

__test__ = sys.version_info >= (3, 12)

MODULE = """
import replog
from dataclasses import dataclass
from datetime import datetime
from typing import *
from zoneinfo import ZoneInfo

TOKYO = datetime(2026, 1, 1, tzinfo=ZoneInfo("Asia/Tokyo"))
{definitions}

class Holder[T](replog.Replicated):
    unused: ClassVar[{unknown}] = 0

    def __init__(self) -> None:
        self.values: list[T] = []

    @replog.command
    def put(self, value: T) -> T:
        self.values.append(value)
        return value

    @replog.migration(2)
    def migrate(self: {unknown}) -> None: ...
"""
TREE = "type Json = dict[str, Json] | list[Json | None] | int | datetime"
FORMS = [
    (12, "type Swapped[A, B] = dict[B, A]", "Swapped[float, int]", "{1: 2.5}"),
    (12, "type Same[A] = A", "Same[datetime]", "TOKYO"),
    (12, "type Unused[A, B] = list[B]", "Unused[str, int]", "[1]"),
    (12, "type Row[*Ts] = tuple[*Ts]", "Row[int, str]", "(1, 'a')"),
    (12, TREE, "Json", "{'a': [None, {'b': TOKYO}, [1]]}"),
    (12, "type Nested[A] = A | list[Nested[A]]", "Nested[bytes]", "[[b'a'], b'b']"),
    (12, "@dataclass\nclass Box[A]:\n held: A", "Box[datetime]", "Box(TOKYO)"),
    (12, "type E = int | Sum\n@dataclass\nclass Sum:\n parts: list[E]", "E", "Sum([1, Sum([2])])"),
    (13, "type Table[K, V = datetime] = dict[K, V]", "Table[str]", "{'a': TOKYO}"),
    (13, "class D(TypedDict):\n a: ReadOnly[NotRequired[str]]", "D", "{}"),
    (13, "class D(TypedDict):\n a: Annotated[NotRequired[str], 1]", "D", "{}"),
    (14, "@dataclass\nclass C:\n a: int\n b: ClassVar[Absent] = 0", "C", "C(1)"),
    (15, "class D(TypedDict, closed=True):\n a: int", "D", "{'a': 1}"),
    (15, "", "frozendict[str, datetime]", "frozendict(a=TOKYO)"),
    (15, "", "frozendict[str, Any]", "frozendict(a=(1, 2))"),
]
"""Each begins with the minor version of Python that has introduced it."""


@pytest.mark.parametrize("header", ["", "from __future__ import annotations"], ids=["deferred", "strings"])
@pytest.mark.parametrize(
    ("definitions", "hint", "value"), [form for minor, *form in FORMS if sys.version_info >= (3, minor)]
)
def test_the_typing_forms_of_newer_pythons_keep_their_values(header, definitions, hint, value, load_module):
    unknown = "Absent" if header or sys.version_info >= (3, 14) else "int"
    names = load_module(header + MODULE.format(definitions=definitions, unknown=unknown))
    hint, value = eval(hint, names), eval(value, names)
    holder, restored = names["Holder"][hint](), names["Holder"][hint]()
    machine, other = at_version(NEWEST_VERSION, holder), at_version(NEWEST_VERSION, restored)

    result = call(machine, holder.put, value)
    other.restore(BytesIO(snapshot(machine)))

    assert exact([result, *holder.values, *restored.values]) == exact([value] * 3)


def test_a_recursive_alias_around_a_class_is_refused_with_the_way_out(load_module):
    source = "@dataclass\nclass Leaf:\n a: int\ntype Tree = Leaf | list[Tree]"
    with pytest.raises(WrongClass, match="let the recursion pass through a field"):
        ValueCodec("x", load_module(f"from dataclasses import dataclass\n{source}")["Tree"])


@pytest.fixture
def load_module(tmp_path, monkeypatch):
    def load(source):
        (path := tmp_path / "typing_forms.py").write_text(source)
        monkeypatch.setitem(sys.modules, path.stem, module := ModuleType(path.stem))
        linecache.checkcache()
        exec(compile(source, str(path), "exec"), vars(module))
        return vars(module)

    return load
