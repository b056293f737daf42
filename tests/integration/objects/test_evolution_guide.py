"""The samples of `docs/deploying-code.md` and its reference take over an earlier class's data."""

import sys
from dataclasses import dataclass
from types import ModuleType

import pytest

import replog
from replog.objects import Counter
from replog.testing.shell import run
from tests.docs.test_doc_samples import sample
from tests.unit.objects.releases import Fleet

pytestmark = pytest.mark.long


@dataclass
class Product:
    price: float
    colour: str = ""


class Store(replog.Replicated):
    def __init__(self) -> None:
        self.products: dict[str, Product] = {}

    @replog.command
    def put(self, key: str, product: Product) -> None:
        self.products[key] = product


class Visited(replog.Replicated):
    def __init__(self) -> None:
        self.visits = 0

    @replog.command
    def close(self, reason: str, note: str = "") -> None: ...


class Shop(replog.Replicated):
    def __init__(self) -> None:
        self.prices: dict[str, float] = {}

    @replog.command
    def offer(self, name: str, price: float) -> None:
        self.prices[name] = price


@pytest.mark.parametrize(
    ("words", "old", "call", "state"),
    [
        (
            "catalog=",
            Store,
            (Store().put, "tea", Product(1.5, "red")),
            "{'catalog': {'tea': Product(price=1.5, color='red')}}",
        ),
        ("count_visit", lambda: {"Shop": Visited(), "Counter": Counter()}, (Counter().inc,), "{}"),
        ("count_sales", Shop, (Shop().offer, "tea", 1.5), "{'prices': {'tea': 1.5}, 'sold': {'tea': 0}}"),
        ("keep_history", Shop, (Shop().offer, "tea", 1.5), "{'prices': {'tea': [150]}}"),
    ],
)
def test_a_sample_takes_over_the_old_state(words, old, call, state, tmp_path, monkeypatch):
    source = tmp_path / "guide.py"
    page = "docs/reference/code-changes.md" if words == "keep_history" else "docs/deploying-code.md"
    source.write_text(f"import replog\n{sample(page, words)}")
    guide = ModuleType("guide_of_test")
    monkeypatch.setitem(sys.modules, guide.__name__, guide)
    exec(compile(source.read_text(), source, "exec"), vars(guide))

    async def main():
        async with Fleet(old, count=1) as fleet:
            await fleet.nodes["n1"].call(*call)
            await fleet.deploy(lambda: getattr(guide, "objects", None) or guide.Shop())
            assert repr((await fleet.state())["Shop"]) == state

    run(main(), seed=1)
