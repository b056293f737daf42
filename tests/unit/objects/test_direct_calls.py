"""An instance that names the methods of a cluster's object holds no state."""

import copy
import pickle

import pytest

import replog
from replog.objects import Dict, Queue
from replog.objects.binding import method_of
from replog.statemachine import CommandError
from replog.testing import encode_call
from tests.unit.objects.releases import Store
from tests.unit.objects.samples import alone


def stub(instance, method):
    method_of(getattr(instance, method), is_for_caller=True)
    return instance


@pytest.mark.parametrize(
    "use",
    [
        lambda cluster, store: cluster.call(store.put, "tea", 1.0),
        lambda cluster, store: (cluster.call(Store().put, "tea", 1.0), cluster.read(store.price, "tea")),
    ],
    ids=["call", "read"],
)
def test_any_direct_use_of_a_clients_instance_raises(use):
    store = Store()
    put = store.put
    with replog.testing.cluster(Store, size=1) as cluster:
        use(cluster, store)
        uses = (lambda: put("tea", 2.0), lambda: store.price("tea"), lambda: store.visits)
        for each in (*uses, lambda: setattr(store, "visits", 1), lambda: delattr(store, "visits")):
            with pytest.raises(RuntimeError, match=r"only names the methods of Store; use `client\.read`"):
                each()

        assert cluster.read(store.price, "tea") == 1.0


def test_the_built_in_objects_and_the_objects_that_a_stub_refers_to_hold_no_state():
    class Shop(replog.Replicated):
        def __init__(self, mails: Queue[str]) -> None:
            self.mails = mails

        @replog.command
        def order(self) -> None: ...

    prices, shop = stub(Dict[str, int](), "get"), stub(Shop(Queue[str]()), "order")

    for each in (lambda: "tea" in prices, lambda: len(prices), shop.mails.qsize, lambda: shop.mails.put("a")):
        with pytest.raises(RuntimeError, match="only names the methods"):
            each()
    with pytest.raises(TypeError, match="Expected `str`"):
        encode_call(shop.mails.put, 1)


def test_instances_that_no_client_has_used_stay_ordinary_objects():
    plain, named, encoded, used = Store(), replog.named("other", Store()), Store(), stub(Store(), "put")
    encode_call(encoded.put, "tea", 1.0)

    for each in (plain, named, encoded, copy.deepcopy(used), pickle.loads(pickle.dumps(used))):
        each.put("tea", 2.0)
        assert each.price("tea") == 2.0


def test_a_node_can_host_an_instance_that_a_client_has_used():
    machine = alone(store := stub(Store(), "put"))

    machine.apply_batch(1, 1, 0, [encode_call(store.put, "tea", 1.0)])

    assert (type(store), store.prices) == (Store, {"tea": 1.0})


@pytest.mark.parametrize("is_stub", [False, True])
@pytest.mark.parametrize(("version", "is_refused"), [(14, False), (15, True), (16, False), (17, True)])
def test_the_cluster_version_alone_decides_a_command_on_an_object_that_is_not_hosted(version, is_refused, is_stub):
    prices = stub(Dict[str, int](), "set") if is_stub else Dict[str, int]()

    class Till(replog.Replicated):
        @replog.command
        def sell(self) -> None:
            prices.set("tea", 2)

    machine = alone(till := Till())
    machine.set_cluster_version(version)
    (result,) = machine.apply_batch(1, 1, 0, [encode_call(till.sell)])

    assert isinstance(result, CommandError) == is_refused
