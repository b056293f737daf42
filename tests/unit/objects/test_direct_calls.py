"""A direct call of a command on the instance that identifies a cluster's object to a client."""

import warnings

import pytest

import replog
from replog.objects import Dict
from replog.testing import encode_call
from tests.unit.objects.releases import Store
from tests.unit.objects.samples import alone


@pytest.mark.parametrize(
    "use",
    [
        lambda cluster, store: cluster.call(store.put, "tea", 1.0),
        lambda cluster, store: (cluster.call(Store().put, "tea", 1.0), cluster.read(store.price, "tea")),
    ],
    ids=["call", "read"],
)
def test_a_direct_command_on_the_instance_of_a_client_is_logged_once_and_still_runs(use, caplog):
    store = Store()
    with replog.testing.cluster(Store, size=1) as cluster:
        use(cluster, store)
        with warnings.catch_warnings(action="error"):
            for name, price in ("tea", 2.0), ("milk", 3.0):
                store.put(name, price)

        (message,) = (each for each in caplog.messages if "Store.put changes only" in each)
        assert message.startswith(__file__)
        assert "client.call(store.put, " in message
        assert store.prices == {"tea": 2.0, "milk": 3.0}
        assert cluster.read(store.price, "tea") == 1.0


def test_instances_that_no_client_has_used_stay_ordinary_objects(caplog):
    plain, named, encoded = Store(), replog.named("other", Store()), Store()
    encode_call(encoded.put, "tea", 1.0)
    with replog.testing.cluster(Store, size=1) as cluster, warnings.catch_warnings(action="error"):
        cluster.call(Store().put, "tea", 1.0)
        for each in (plain, named, encoded):
            each.put("tea", 2.0)
            assert each.price("tea") == 2.0
    assert "changes only" not in caplog.text


def test_the_warning_filters_do_not_decide_the_outcome_of_a_command():
    prices = Dict[str, int]()
    with replog.testing.cluster(Dict[str, int], size=1) as cluster:
        cluster.call(prices.set, "tea", 1)

    class Till(replog.Replicated):
        @replog.command
        def sell(self) -> None:
            prices.set("tea", 2)

    machine = alone(till := Till())
    machine.set_cluster_version(14)
    with warnings.catch_warnings(action="error"):
        assert machine.apply_batch(1, 1, 0, [encode_call(till.sell)]) == [b"\xc0"]
