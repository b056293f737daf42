"""What `replog check` says about stored data that a release would lose or misread."""

from io import BytesIO

import pytest

import replog
from replog.objects.evolution.migration_losses import lost_attributes
from replog.server.upgrade_check import cluster_findings, trial_machine
from tests.unit.objects.releases import Sale, Store


@pytest.fixture(scope="module")
def deployed():
    """The snapshot of a `Store` that has a price and a sale, but no visits."""
    with replog.testing.cluster(Store, size=1) as cluster:
        cluster.call(Store().put, "tea", 1.5)
        cluster.call(Store().sell, Sale("tea"))
        machine = cluster.nodes["n1"].state_machine
        machine.snapshot().write(sink := BytesIO())
    return sink.getvalue()


def release(migrate):
    class Shop(replog.Replicated):
        def __init__(self) -> None:
            self.cents: dict[str, int] = {}
            self.sales: list[Sale] = []

        sell = Store.sell

        @replog.migration(2, previous=Store)
        def to_cents(self, old: Store) -> None:
            self.cents = {name: round(100 * price) for name, price in migrate(old).items()}

    return {"Store": Shop()}


@pytest.mark.parametrize(
    ("migrate", "lost"),
    [
        (lambda old: {}, ["Store.prices"]),
        (lambda old: old.prices, []),
        (lambda old: vars(old)["prices"], []),
        (lambda old: {"tea": old.price("tea")}, []),
    ],
    ids=["forgotten", "read", "read by name", "read by a method that needs it"],
)
def test_only_stored_values_that_a_migration_leaves_behind_are_lost(deployed, migrate, lost):
    machine = trial_machine(release(migrate))
    machine.restore(BytesIO(deployed))

    assert lost_attributes(machine.code, machine.versions) == lost
    assert machine.hosted["Store"].instance.prices == {"tea": 1.5}


def test_parameters_of_one_type_that_have_changed_places_are_an_error():
    class Bank(replog.Replicated):
        @replog.command
        def move(self, source: str, target: str) -> None: ...

        @replog.query
        def owes(self, debtor: str, creditor: str) -> None: ...

    class Reordered(replog.Replicated):
        @replog.command
        def move(self, target: str, source: str) -> None: ...

        @replog.query
        def owes(self, creditor: str, debtor: str) -> None: ...

    with replog.testing.cluster(Bank, size=1) as cluster:
        cluster.call(Bank().move, "ann", "bob")
        versions = cluster.nodes["n1"].state_machine.versions
    machine = trial_machine({"Bank": Reordered()})

    command, query = map(str, cluster_findings(machine, versions))
    assert [f"error: {each}" for each in machine.code.refusals(versions)] == [command]
    assert command.startswith("error: Bank.move has the same parameter types as before, but (source, target) became")
    assert query.startswith("error: the parameters of the query Bank.owes changed their order")
