"""Upgrades of an application: every node has the same state, or refuses to run and says why."""

import enum
import functools
import json
from dataclasses import dataclass, make_dataclass
from datetime import datetime, timedelta, timezone
from random import Random

import attrs
import pydantic
import pytest

import replog
from replog.client.cluster_report import report_of
from replog.errors import IncompatibleSchema, Unavailable, UnknownCall, UpgradePending
from replog.objects import Counter, Queue
from replog.objects.binding import method_of
from replog.testing.shell import run
from tests.support.founding import found_without_the_rest
from tests.support.sweeps import sweep
from tests.unit.objects.releases import (
    CentShop,
    Fleet,
    NewSale,
    Sale,
    Shop,
    Store,
    release_1,
    release_2,
    release_3,
)

pytestmark = pytest.mark.usefixtures("old_versions")


def virtual(test):
    """Run a coroutine function as a test, on virtual time."""

    @functools.wraps(test)
    def run_it(*args, **kwargs):
        run(test(*args, **kwargs), seed=1)

    return run_it


def named_as(name, cls):
    return lambda: {name: cls()}


@pytest.mark.long
@virtual
async def test_renames_and_a_migration_give_one_state_from_snapshots_and_from_logs(caplog):
    old, new = Store(), Shop()
    async with Fleet(release_1) as fleet, fleet.client() as client:
        await client.call(old.put, "tea", 1.5)
        await client.call(old.sell, Sale("tea", "green"))
        await client.call(release_1()[1].put, "hello")
        await fleet.advance(1)
        await fleet.nodes["n1"].take_snapshot()

        await fleet.deploy(release_2, "n1", "n2")
        await fleet.nodes["n1"].call(new.offer, "milk", price=2.0)  # sent as `put`
        await fleet.nodes["n2"].call(new.sell, NewSale("milk", "white"))
        assert await fleet.nodes["n1"].read(old.price, "milk") == 2.0
        with pytest.raises(UpgradePending, match="still to be upgraded: n3"):
            await fleet.nodes["n1"].call(new.withdraw, "tea")
        await fleet.nodes["n2"].take_snapshot()
        await fleet.deploy(release_2, "n3")
        await client.call(old.put, "rice", 5.0)
        await client.call(old.sell, Sale("rice", "brown"))

        state = await fleet.state()
        assert state["Shop"] == {
            "catalog": {"tea": 3.0, "milk": 2.0, "rice": 5.0},
            "sales": [NewSale("tea", "green"), NewSale("milk", "white", 2), NewSale("rice", "brown", 3)],
            "changes": 2,
        }
        assert await client.read(release_2()[1].qsize) == 1
        await client.call(new.withdraw, "tea")
        state = await fleet.state()
        await fleet.deploy(release_2)
        assert (await fleet.state())["Shop"] == state["Shop"], "a restart does not migrate again"

        changes = client.changes(new, since=0)
        first = await anext(changes)
        assert (first.name, first.arguments) == ("Shop.offer", {"product": "tea", "note": "", "price": 1.5})
    assert "diverged" not in caplog.text


@pytest.mark.long
@virtual
async def test_the_changes_of_a_renamed_class_include_those_under_its_former_name():
    async with Fleet(release_1) as fleet, fleet.client() as client:
        await client.call(Store().put, "tea", 1.5)
        await fleet.deploy(release_2)
        await client.call((shop := Shop()).offer, "milk", price=2.0)

        changes = client.changes(shop, since=0)

        assert (await anext(changes)).arguments["product"] == "tea"


@pytest.mark.long
@virtual
async def test_the_previous_class_runs_until_every_member_can_migrate(caplog):
    old, new = Shop(), replog.named("Shop", CentShop())
    async with Fleet(release_2) as fleet, fleet.client() as client:
        await client.call(old.offer, "tea", price=1.5)
        for _ in range(5):
            await client.call(release_2()[1].put, "hello")
        await fleet.deploy(release_3, "n1")
        node = fleet.nodes["n1"]
        await node.call(new.offer, "tea", price=2.5)
        await node.take_snapshot()
        await fleet.deploy(release_3, "n1")
        node = fleet.nodes["n1"]

        assert await node.read(old.price_of, product="tea") == 2.5
        with pytest.raises(UpgradePending, match="migration"):
            await node.read(new.history, "tea")
        with pytest.raises(UpgradePending, match="has not been migrated yet"):
            node.state_machine.own_objects[0].history("tea")
        assert getattr(node.state_machine.own_objects[0], "catalog", None) is None
        with pytest.raises(UnknownCall, match=r"mails\.put was removed"):
            await client.call(release_2()[1].put, "too late")

        await fleet.deploy(release_3, "n2", "n3")
        await client.call(new.offer, "tea", price=3.0)
        assert await fleet.state() == {"Shop": {"catalog": {"tea": [250, 300]}, "sales": []}}
        assert node.state_machine.own_objects[0].history("tea") == [250, 300]
    assert "diverged" not in caplog.text


@pytest.mark.parametrize("seed", sweep([3, 6, 4, 5, 7, 8], always=(), in_ci=2))
def test_any_order_of_upgrades_restarts_snapshots_and_calls_ends_in_one_state(seed, caplog):
    async def main():
        random = Random(seed)
        async with Fleet(release_1, trailing_entries=0, segment_bytes_max=4096) as fleet, fleet.client() as client:
            callers = [(Store().put, Store().sell, Sale), (Shop().offer, Shop().sell, NewSale)]
            sold = 0

            async def use(put, sell, sale):
                nonlocal sold
                for _ in range(random.randrange(4)):
                    await client.call(put, random.choice("abc"), price=float(random.randrange(9)))
                    sold += 1
                    assert await client.call(sell, sale("a", "red")) == sold
                if random.random() < 0.5:
                    await random.choice(list(fleet.nodes.values())).take_snapshot()

            await fleet.leader()
            await use(*callers[0])
            for new, caller in zip((release_2, release_3), callers, strict=True):
                for name in random.sample(fleet.names, 3):
                    await fleet.stop(name)
                    await use(*caller)  # the node may now need another one's snapshot
                    await fleet.deploy(new, name)
                    await use(*caller)
                    if random.random() < 0.3:
                        await fleet.deploy(new, name)
                state = await fleet.state()
                assert len(state["Shop"]["sales"]) == sold

    run(main(), seed=seed)
    assert "diverged" not in caplog.text


@pytest.mark.long
@pytest.mark.parametrize("is_embedded", [True, False])
@virtual
async def test_the_old_code_answers_a_renamed_query_until_the_migration_has_run(is_embedded):
    async with Fleet(release_1) as fleet:
        await fleet.nodes["n1"].call(Store().put, "tea", 1.0)
        await fleet.deploy(release_2, "n1")
        async with fleet.client([fleet.addresses["n1"]], follow_leader=False) as client:
            reader, price_of = fleet.nodes["n1"] if is_embedded else client, Shop().price_of
            for consistency in ("linearizable", "lease", "stale"):
                assert await reader.options(consistency=consistency).read(price_of, product="tea") == 1.0
            assert (await reader.read_with_index(price_of, product="tea"))[0] == 1.0
            assert await reader.wait_for(1, price_of, product="tea")
            with pytest.raises(KeyError):
                await reader.read(price_of, product="coffee")
            with pytest.raises(UpgradePending, match="migration"):
                await reader.read(price_of, "USD", "tea")
            seen = []

            async def note(price):
                seen.append(price)

            watching = reader.watch(note, price_of, product="tea")
            await fleet.advance(3)
            await fleet.deploy(release_2, "n2")
            await fleet.advance(3)
            watching.cancel()
            assert seen == [1.0, 2.0]


@pytest.mark.long
@virtual
async def test_a_node_can_be_rolled_back_until_a_majority_is_upgraded_and_not_afterwards():
    @replog.renamed_from("Store", catalog="prices")
    class Renamed(replog.Replicated):
        def __init__(self) -> None:
            self.catalog: dict[str, float] = {}
            self.sales: list[NewSale] = []
            self.visits = 0
            self.added: list[str] = []

        sell = Shop.sell

    async with Fleet(Store) as fleet, fleet.client() as client:
        await client.call(Store().sell, Sale("tea", "green"))
        await fleet.deploy(lambda: [Renamed(), Counter()], "n1")
        await fleet.nodes["n1"].take_snapshot()
        await fleet.deploy(Store, "n1")
        assert (await fleet.state())["Store"]["sales"] == [Sale("tea", "green")]

        await fleet.deploy(Renamed)
        with pytest.raises(IncompatibleSchema, match=r"^Renamed\.added is stored.*start the newer one"):
            await fleet.deploy(Store, "n1")


@pytest.mark.long
@virtual
async def test_a_canary_that_is_rolled_back_fetches_what_the_newer_code_has_left_out():
    async with Fleet(release_1) as fleet, fleet.client() as client:
        await client.call(Store().put, "tea", 1.0)
        await fleet.deploy(release_2, "n1")
        await fleet.nodes["n1"].take_snapshot()

        await fleet.deploy(release_1, "n1")

        assert (await fleet.state())["Store"] == {"prices": {"tea": 1.0}, "sales": [], "visits": 0}


def changed(**changes):
    """`Store` with other annotations or initial values of attributes; None removes one."""
    attributes = {"prices": (dict[str, float], dict), "sales": (list[Sale], list), "visits": (int, int)} | changes
    attributes = {name: each for name, each in attributes.items() if each}

    def init(self):
        vars(self).update({name: make() for name, (_, make) in attributes.items()})

    body = {"__annotations__": {name: hint for name, (hint, _) in attributes.items()}, "__init__": init}
    return type("Store", (replog.Replicated,), body | {"put": Store.put, "sell": Store.sell})


@dataclass
class Uncoloured:
    item: str


@dataclass
class Priced:
    item: str
    price: int
    colour: str = ""


class Swapped(Store):
    @replog.command
    def put(self, product: str, price: float) -> None: ...


class Deaf(Store):
    put = None


@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize(
    ("release", "says"),
    [
        (changed(visits=None), r"Store\.visits is stored.*renamed_from\(new_name='visits'\).*removed\('visits'\)"),
        (changed(sales=(list[Uncoloured], list)), r"Store\.sales\[\]\.colour is stored"),
        (changed(sales=(list[Priced], list)), r"Store\.sales\[\]\.price is new.*give it a default"),
        (changed(visits=(str, str)), r"Store\.visits changed from int to str.*migration\(2, previous="),
        (Counter, r"the object Store is stored.*removed\('Store'\)"),
        (named_as("Store", Swapped), r"Store\.put\(\)\.name is stored.*on its method"),
    ],
)
@virtual
async def test_code_without_a_place_for_the_state_refuses_to_start_and_loses_nothing(release, says, has_snapshot):
    async with Fleet(Store, count=1) as fleet:
        await fleet.nodes["n1"].call(Store().put, "tea", 1.0)
        if has_snapshot:
            await fleet.nodes["n1"].take_snapshot()

        with pytest.raises(IncompatibleSchema, match=says):
            await fleet.deploy(release)

        await fleet.deploy(Store)
        assert await fleet.nodes["n1"].read(Store().price, "tea") == 1.0


@pytest.mark.parametrize(
    ("release", "says"),
    [
        (named_as("Store", Deaf), r"the cluster uses Store\.put.*renamed_from\('put'\)"),
        (named_as("Store", replog.removed("put")(type("Mute", (Deaf,), {}))), "the log has a call.*snapshot take"),
        (changed(visits=(int, lambda: 5)), r"the initial value of Store\.visits changed"),
    ],
)
@virtual
async def test_what_only_the_log_needs_is_refused_until_there_is_a_snapshot(release, says):
    async with Fleet(Store, count=1) as fleet:
        await fleet.nodes["n1"].call(Store().put, "tea", 1.0)
        fleet.kill("n1", power=True)  # it does not know that the call is committed

        with pytest.raises(IncompatibleSchema, match=says):
            await fleet.deploy(release)

        await fleet.deploy(Store)
        await fleet.nodes["n1"].take_snapshot()
        await fleet.deploy(release)
        assert (await fleet.state())["Store"] == {"prices": {"tea": 1.0}, "sales": [], "visits": 0}


class Jobs(replog.Replicated):
    def __init__(self) -> None:
        self.jobs: list[tuple[str, str, str]] = []

    @replog.command
    def add(self, name: str, owner: str = "") -> None:
        self.jobs.append((name, "default", owner))


class QueuedJobs(Jobs):
    @replog.command
    def add(self, name: str, queue: str = "default", owner: str = "") -> None:
        self.jobs.append((name, queue, owner))


class ReorderedJobs(Jobs):
    @replog.command
    def add(self, owner: str, name: str = "") -> None: ...


@virtual
async def test_arguments_are_matched_by_name_also_in_calls_from_before_the_names_were_recorded(monkeypatch):
    monkeypatch.setattr(
        "replog.objects.evolution.announcements.agreed_parameters", lambda _: {}
    )  # as in earlier releases
    async with Fleet(named_as("Jobs", Jobs), count=1, cluster_version_max=3) as fleet:
        await fleet.nodes["n1"]._replog_before_objects()
        await fleet.nodes["n1"].propose(method_of(Jobs().add).encode("backup", "ann"))  # a plain call
        with pytest.raises(IncompatibleSchema, match=r"could be misassigned.*keyword-only"):
            await fleet.deploy(named_as("Jobs", QueuedJobs))
        del fleet._node_options["cluster_version_max"]
        await fleet.deploy(Jobs)
        with pytest.raises(IncompatibleSchema, match=r"\(name, owner\) became \(owner, name\)"):
            await fleet.deploy(named_as("Jobs", ReorderedJobs))

        await fleet.deploy(named_as("Jobs", QueuedJobs))
        await fleet.nodes["n1"].call(Jobs().add, "report", "bob")

        assert await fleet.state() == {"Jobs": {"jobs": [("backup", "default", "ann"), ("report", "default", "bob")]}}


@pytest.mark.long
@virtual
async def test_a_late_member_matches_by_name_the_calls_from_before_the_cluster_was_complete():
    fleet = Fleet(Jobs)
    await found_without_the_rest(fleet, "n1", "n2")
    await fleet.nodes["n1"].call(Jobs().add, "backup", "ann")

    await fleet.deploy(named_as("Jobs", QueuedJobs), "n3")

    assert await fleet.state() == {"Jobs": {"jobs": [("backup", "default", "ann")]}}
    await fleet.stop()


@virtual
async def test_a_new_cluster_of_mixed_versions_can_use_a_command_that_gained_a_parameter():
    class NotedJobs(Jobs):
        @replog.command
        def add(self, name: str, owner: str = "", note: int = 0) -> None:
            super().add(name, owner)

    fleet = Fleet(Jobs, count=2)
    fleet.releases["n2"] = named_as("Jobs", NotedJobs)
    async with fleet:
        for node in fleet.nodes.values():
            await node.call(node.state_machine.own_objects[0].add, "backup")

        assert len((await fleet.state())["Jobs"]["jobs"]) == 2


@pytest.mark.long
@virtual
async def test_a_new_cluster_skips_the_migrations_even_before_all_members_are_up():
    fleet = Fleet(Shop)
    await found_without_the_rest(fleet, "n1", "n2")
    await fleet.nodes["n1"].call(Shop().offer, "tea", price=1.0)
    await fleet.nodes["n1"].take_snapshot()
    await fleet.deploy(Shop, "n1", "n3")

    assert (await fleet.state())["Shop"]["catalog"] == {"tea": 1.0}
    await fleet.stop()


def status_notes(fleet):
    """Return the `!` lines of `replog status`."""
    return "\n".join(report_of({name: json.loads(node.status().to_json()) for name, node in fleet.nodes.items()}).notes)


def test_a_problem_that_was_found_twice_is_stated_once():
    error = IncompatibleSchema(["Store is missing", "Shop is missing", "Store is missing"])

    assert str(error) == "Store is missing. Shop is missing"


@pytest.mark.long
@virtual
async def test_a_migration_that_fails_stops_no_node_and_can_be_corrected(caplog):
    class Careless(Store):
        @replog.migration(2)
        def invert(self) -> None:
            self.visits += 1
            self.prices = {name: 1 / price for name, price in self.prices.items()}

    class Careful(Careless):
        @replog.migration(2)
        def invert(self) -> None:
            self.visits += 1

    async with Fleet(Store) as fleet, fleet.client() as client:
        await client.call(Store().put, "free", 0.0)
        await fleet.deploy(named_as("Store", Careless))
        with pytest.raises(Unavailable):
            await client.options(timeout=2).call(Store().put, "tea", 2.0)
        assert (await fleet.state())["Store"]["visits"] == 0
        assert "Store stays at version 1: the migration" in caplog.text
        assert "Careless.invert to version 2 failed: ZeroDivisionError" in status_notes(fleet)

        await fleet.deploy(named_as("Store", Careful))
        assert "migration" not in status_notes(fleet)
        assert (await fleet.state())["Store"]["visits"] == 1

        with pytest.raises(IncompatibleSchema, match=r"migrated to version 2.*removed\(migrations=2\)"):
            await fleet.deploy(Store, "n2")
        tidied = named_as("Store", replog.removed(migrations=2)(type("Tidied", (Store,), {})))
        with pytest.raises(IncompatibleSchema, match=r"lacks the migration to version 2.*replog snapshot take"):
            await fleet.deploy(tidied, "n2")
        await fleet.nodes["n1"].take_snapshot()
        await fleet.deploy(tidied, "n1")
        assert (await fleet.state())["Store"]["visits"] == 1


@pytest.mark.long
@virtual
async def test_an_added_object_starts_at_the_same_index_everywhere():
    class Ticks(replog.Replicated):
        def __init__(self) -> None:
            self.ticks = 0

        def advance(self, time: int) -> None:
            self.ticks += 1

        @replog.query
        def get(self) -> int:
            return self.ticks

    async with Fleet(Store) as fleet, fleet.client() as client:
        await client.call(Store().put, "tea", 1.0)
        await fleet.nodes["n1"].take_snapshot()
        await fleet.deploy(lambda: [Store(), Ticks(), Queue[str]()])
        await client.call(Queue[str]().put, "hello")

        assert (await fleet.state())["Ticks"]["ticks"] > 0


@virtual
async def test_an_old_call_may_contain_any_combination_of_flags():
    class Right(enum.Flag):
        READ = 1
        WRITE = 2

    class Rights(replog.Replicated):
        def __init__(self) -> None:
            self.granted: list[Right] = []

        @replog.command
        def grant(self, right: Right) -> None:
            self.granted.append(right)

    class NotedRights(Rights):
        @replog.command
        def grant(self, right: Right, note: str = "") -> None:
            self.granted.append(right)

    async with Fleet(Rights, count=1) as fleet:
        for right in (Right.READ | Right.WRITE, Right(0)):
            await fleet.nodes["n1"].call(Rights().grant, right)
        await fleet.deploy(named_as("Rights", NotedRights))

        assert await fleet.state() == {"Rights": {"granted": [Right.READ | Right.WRITE, Right(0)]}}


def as_dataclass(**fields):
    return make_dataclass("Item", list(fields.items()))


def as_model(**fields):
    return pydantic.create_model("Item", **{name: (hint, ...) for name, hint in fields.items()})


def as_attrs(**fields):
    return attrs.make_class("Item", {name: attrs.field(type=hint) for name, hint in fields.items()})


@pytest.mark.long
@pytest.mark.parametrize("record", [as_dataclass, as_model, as_attrs])
@virtual
async def test_a_renamed_field_is_converted_in_state_arguments_and_results(record):
    def shelf(item):
        class Shelf(replog.Replicated):
            def __init__(self) -> None:
                self.items: list[item] = []

            @replog.command
            def add(self, one: item) -> item:
                self.items.append(one)
                return one

        return Shelf

    when = datetime(2026, 3, 1, 1, tzinfo=timezone(timedelta(hours=9)))
    old, new = record(at=datetime), replog.renamed_from(since="at")(record(since=datetime))
    async with Fleet(shelf(old), count=2) as fleet:
        await fleet.advance(1)
        await fleet.nodes["n1"].call(shelf(old)().add, old(at=when))
        await fleet.nodes["n1"].take_snapshot()
        await fleet.deploy(shelf(new), "n1")
        assert await fleet.leader() == "n2"
        assert await fleet.nodes["n1"].call(shelf(new)().add, new(since=when)) == new(since=when)
        await fleet.deploy(shelf(new), "n2")

        assert [each.since.isoformat() for each in (await fleet.state())["Shelf"]["items"]] == [when.isoformat()] * 2
