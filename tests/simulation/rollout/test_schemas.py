"""The schema switches with the code, and a node that cannot follow it keeps its vote."""

from __future__ import annotations

import asyncio
import json
import re

import pytest

from replog.errors import IncompatibleSchema, Unavailable, UpgradePending
from replog.storage.acceptance import AcceptanceFile
from replog.testing.shell import run
from tests.simulation.disks.support import until, virtual
from tests.simulation.rollout.programs import Release, changed
from tests.simulation.rollout.service import Service

OLD = Release()
NEW = changed(OLD, ["added field", "added attribute"])


@pytest.mark.long
@virtual
async def test_the_last_old_node_votes_forwards_and_hands_leadership_on():
    async with Service() as service:
        await service.roll(NEW, "n1", "n2")
        await service.order()
        await asyncio.sleep(0.5)
        await service.stop("n1")
        await service.order()
        service.kill("n2")
        await service.start("n1")  # only n3 has the whole log
        await service.order()
        await service.read("n3")
        assert "and is suspended" in service.nodes["n1"].status().rollout
        await service.roll(NEW, "n2", "n3")
        await service.check()


async def read_directly(service, name):
    await asyncio.wait_for(service.nodes[name].read_barrier(), 5)
    return json.loads(service.nodes[name].state_machine.own_objects[0].view())


def renamed(source):
    source = source.replace("self.orders", "self.sales").replace("return json", "del found['sales']; return json")
    return source.replace("class Shop", "@replog.renamed_from(sales='orders')\nclass Shop")


async def the_last_old_node_is_read_directly(new=NEW):
    async with Service() as service:
        await service.roll(new, "n1", "n2")
        for restarts in (False, False, True):
            if restarts:
                await service.roll(OLD, "n3")
            await service.call(service.shop.order, 100 + len(service.acknowledged), {"city": "A"})
            seen = await read_directly(service, "n3")
            assert seen == {name: each for name, each in service.acknowledged.items() if "1" not in name.split()[0]}
            await asyncio.sleep(0.3)
            assert not service.nodes["n3"].not_ready_reason()
            assert "and is suspended" in service.nodes["n1"].status().rollout
        with pytest.raises(Unavailable):
            await service.nodes["n3"].take_snapshot()
        # The disk of n3 has what its code has left out.
        await service.stop(*service.names)
        await service.deploy(new, "n3")
        assert json.loads(service.nodes["n3"].state_machine.own_objects[0].view()) == service.acknowledged
        await service.roll(new, "n1", "n2")
        await service.check()


@pytest.mark.long
@pytest.mark.parametrize(
    "new", [NEW, changed(OLD, ["migration"]), renamed(NEW.source)], ids=["additions", "migration", "rename"]
)
def test_the_last_old_node_can_be_read_directly(new):
    run(the_last_old_node_is_read_directly(new), seed=1)


@pytest.mark.long
@virtual
async def test_a_suspended_node_compacts_its_log_and_catches_up_by_snapshot():
    async with Service(snapshot_entries=20) as service:
        await service.roll(NEW, "n1", "n2")
        suspended_at = service.nodes["n1"].status().last_index
        for _ in range(30):
            await service.order()
        await until(lambda: service.nodes["n3"].status().snapshot_index > suspended_at, seconds=2)
        await service.roll(NEW.rolled_back_to(OLD), "n1", "n2", "n3")
        await service.check()


@pytest.mark.long
@virtual
async def test_an_old_node_that_requires_a_removed_field_refuses_only_direct_reads():
    new = OLD.source.replace("self.orders: ", "self.notes: list[Note] = [Note()]\n        self.orders: ")
    old = new.replace("Note()", "Note('a')").replace("@dataclass", "@dataclass\nclass Note:\n    text: str\n@dataclass")
    new = new.replace("@dataclass", "@dataclass\n@replog.removed('text')\nclass Note: ...\n@dataclass")
    async with Service() as service:
        await service.deploy(old, *service.names)
        await service.order()
        del service.acknowledged["notes"]
        await service.roll(new, "n1", "n2")
        with pytest.raises(Unavailable, match=r"n3 cannot apply the log entry.*text"):
            await read_directly(service, "n3")
        await service.roll(old, "n3")
        await service.order()
        await service.read("n3")
        await service.roll(new, "n3")
        await service.check()


@pytest.mark.long
@virtual
async def test_a_rollback_first_says_what_it_would_discard():
    async with Service() as service:
        await service.roll(NEW, "n1", "n2")
        await service.order()
        with pytest.raises(IncompatibleSchema, match=r"Shop\.count1 is stored.*Shop\.orders\[\]\.tax1 is stored"):
            await service.deploy(OLD, "n1")
        await service.order()
        await service.roll(NEW.rolled_back_to(OLD), *service.names)
        await service.check()


async def a_command_reaches_the_new_leader_before_its_schema():
    async with Service() as service:
        _, *followers = await service.by_role()
        await service.roll(NEW, followers[0])
        await service.deploy(NEW, followers[1])
        # The schema follows the election within a few ticks, which random traffic usually misses.
        async with asyncio.timeout(10):
            while not (leaders := [name for name in followers if service.nodes[name].is_leader]):
                await asyncio.sleep(0.0001)
        _, after = await service.nodes[leaders[0]].call(service.shop.order, 100, {"city": "A"})
        service.acknowledged = json.loads(after)
        await service.ready()
        await service.order()
        assert service.acknowledged["tax1 of 100"] == "7"


@pytest.mark.long
def test_the_first_command_of_new_code_keeps_its_added_field():
    run(a_command_reaches_the_new_leader_before_its_schema(), seed=1)


async def a_migration_fails_its_rehearsal():
    fixed = changed(OLD, ["migration", "body"])
    broken = fixed.source.replace("1000 *", "1 // 0 *")
    async with Service() as service:
        await service.roll(broken, "n1")
        await service.order()
        await service.deploy(broken, "n2")
        await asyncio.sleep(3)
        assert re.search("failed its rehearsal.*ZeroDivisionError", service.nodes["n2"].not_ready_reason())
        await service.order()
        assert "total1" not in service.acknowledged
        service.begin_traffic()
        await service.roll(OLD, "n2")
        await service.roll(fixed, *service.names)
        await service.check()
        assert int(service.acknowledged["total1"]) > 1000


@pytest.mark.long
def test_the_old_code_continues_if_a_migration_fails_its_rehearsal():
    run(a_migration_fails_its_rehearsal(), seed=1)


@pytest.mark.long
@pytest.mark.parametrize("count", [1, 3])
@virtual
async def test_the_advice_after_a_failed_migration_names_the_version_that_was_replaced(count):
    previous = changed(OLD, ["body"])
    broken = changed(previous, ["migration"]).source.replace("1000 *", "1 // 0 *")
    async with Service(count=count) as service:

        async def advice_after_a_restart():
            await service.deploy(broken, *service.names)
            await until(lambda: all("previous code" in node.status().rollout for node in service.nodes.values()))
            return [node.not_ready_reason() for node in service.nodes.values()]

        await service.roll(previous, *service.names)
        await service.check()
        version = service.nodes["n1"].status().code_version
        for advice in await advice_after_a_restart():
            assert f"This release has replaced code version {version}" in advice
        for advice in await advice_after_a_restart():
            assert "has replaced" not in advice  # these processes have seen no other version in force
        await service.deploy(previous, *service.names)
        await service.check()


@pytest.mark.long
@virtual
async def test_a_forgotten_code_version_resets_no_acknowledged_value():
    async with Service(code_version="unchanged") as service:
        for name in service.names:
            await service.roll(NEW, name)
            if (leader := await service.leader()) != name:
                await service.nodes[leader].transfer_leadership(name)
            await service.order()
        await service.check()


@pytest.mark.long
@virtual
async def test_if_no_node_has_a_logged_command_the_previous_code_on_one_unblocks_them():
    async with Service(cancelling := Release(can_cancel=True)) as service:
        await service.call(service.shop.cancel, 1)
        await asyncio.sleep(1)
        for name in service.names:
            service.kill(name)
        await service.deploy(OLD, *service.names)
        await until(lambda: "Start one with code version" in service.nodes["n1"].status().rollout)
        await service.roll(cancelling, "n1")
        await service.roll(OLD, "n1")
        with pytest.raises(UpgradePending):
            await service.call(service.shop.cancel, 1)
        await service.check()


@pytest.mark.long
@virtual
async def test_an_added_attribute_leaves_the_others_in_place():
    async with Service() as service:
        new = changed(OLD, ["added attribute"])
        await service.call(service.shop.order, -1, {"city": "A"})  # no later command changes it
        await service.roll(new, "n1")
        stored = service.nodes["n1"].state_machine.own_hosted[0].instance
        order = stored.orders[-1]
        await service.roll(new, "n2", "n3")
        await service.check()
        assert stored.orders[-1] is order


@pytest.mark.long
@virtual
async def test_code_whose_fields_cannot_be_recorded_takes_no_command_and_the_old_code_returns():
    releases = OLD, changed(OLD, ["added id"])  # a constant default would need no conversion
    old, new = (each.source.replace('.get("city")', '.get("city", address.keys())') for each in releases)
    async with Service(count=1, cluster_version_max=16) as service:
        await service.roll(old, "n1")
        await service.store_a_mistyped_value()
        await service.deploy(new, "n1")
        await until(lambda: "with the previous code" in service.nodes["n1"].not_ready_reason(), seconds=5)
        await service.roll(old, "n1")
        await service.call(service.shop.order, -1, {"city": "A"})
        await service.roll(new, "n1")
        await service.check()


@pytest.mark.long
@virtual
async def test_an_earlier_failure_of_a_migration_does_not_put_a_canary_in_force():
    source = OLD.source.replace("class Shop", "class Previous") + (
        "class Shop(Previous):\n    @replog.migration(2, previous=Previous)\n    def broken(self, old): 1 // 0\n"
    )
    async with Service() as service:
        await service.deploy(source, *service.names)
        await asyncio.sleep(2)
        await service.order()  # the previous class keeps serving
        leader, canary, other = await service.by_role()
        await service.roll(changed(OLD, ["body"]), canary)
        await asyncio.sleep(2)
        assert await service.leader() in (leader, other)


@pytest.mark.long
@virtual
async def test_a_failed_migration_that_changes_no_type_leaves_the_last_node_unready_too():
    broken = OLD.source + "    @replog.migration(2)\n    def broken(self) -> None:\n        1 // 0\n"
    async with Service() as service:
        await service.roll(broken, "n1")
        await service.deploy(broken, "n2")
        for _ in range(300):
            assert service.nodes["n2"].not_ready_reason()
            await asyncio.sleep(0.01)
        assert "failed its rehearsal" in service.nodes["n2"].not_ready_reason()


@pytest.mark.long
@virtual
async def test_the_last_old_node_answers_a_query_that_the_release_has_dropped():
    old = OLD.source + "    @replog.query\n    def size(self) -> int:\n        return len(self.orders)\n"
    async with Service() as service:
        await service.deploy(old, *service.names)
        await service.roll(NEW, "n1", "n2")
        node = service.nodes["n3"]
        for number, consistency in enumerate(("linearizable", "lease", "stale"), 2):
            await service.call(service.shop.order, 100 + number, {"city": "A"})
            reader = node.options(consistency=consistency, timeout=5)
            assert await reader.read(node.state_machine.own_objects[0].size) == number


@pytest.mark.parametrize("is_embedded", [True, False])
@virtual
async def test_a_new_query_is_refused_until_the_migration_has_run(is_embedded):
    new = changed(OLD, ["migration"]).source
    new += "    @replog.query\n    def total(self) -> int:\n        return self.total1\n"
    async with Service() as service:
        await service.roll(new, "n3")
        node = service.nodes["n3"]
        shop = node.state_machine.own_objects[0]
        async with service.client([service.addresses["n3"]], follow_leader=False) as client:
            reader = node if is_embedded else client
            await service.order()
            levels = ("linearizable", "lease", "stale")
            reads = [reader.options(consistency=each).read(shop.total) for each in levels]
            reads += [reader.read_with_index(shop.total), reader.wait_for(1, shop.total)]
            *refusals, view = await asyncio.gather(*reads, reader.read(shop.view), return_exceptions=True)
            assert [type(each) for each in refusals] == [UpgradePending] * 5, refusals
            assert all("migration" in str(each) for each in refusals)
            assert json.loads(view) == service.acknowledged

            await service.roll(new, "n1")
            await service.order()
            assert await reader.read(shop.total) == 2001


@pytest.mark.long
@pytest.mark.parametrize(("count", "upgraded"), [(1, 1), (3, 2), (3, 3)])
@virtual
async def test_unchanged_old_code_returns_once_the_operator_names_what_it_discards(count, upgraded):
    async with Service(count=count) as service:
        names = service.names[:upgraded]
        await service.roll(changed(NEW, ["body", "command"]), *names)
        await service.call(service.shop.order, 100, {"city": "A"})
        with pytest.raises(IncompatibleSchema) as refusal:
            await service.deploy(OLD, "n1")
        paths = re.findall(r"add '(\S+)' to the setting `discard`", str(refusal.value))
        service._node_options["discard"] = paths[:1]
        with pytest.raises(IncompatibleSchema, match=r"tax1 is stored"):
            await service.deploy(OLD, "n1")
        service._node_options["discard"] = paths
        service.begin_traffic()
        await service.roll(OLD, *names)
        await service.check()
        assert service.acknowledged["cents of 100"] == "120"
        del service._node_options["discard"]
        for name in service.names:
            service.kill(name)
            await service.roll(OLD, name)
        await service.check()


@pytest.mark.long
@virtual
async def test_a_minority_that_is_rolled_back_deletes_nothing():
    async with Service(snapshot_entries=10) as service:
        await service.roll(NEW, *service.names)
        service._node_options["discard"] = ["Shop.count1", "Shop.orders[].tax1"]
        await service.roll(OLD, "n1")
        for _ in range(30):
            await service.order()
            await asyncio.sleep(0.05)
        with pytest.raises(Unavailable, match="only part of the state"):
            await service.nodes["n1"].take_snapshot(timeout=1)
        await service.roll(NEW, "n1")
        await service.check()


@pytest.mark.long
@virtual
async def test_the_state_of_a_suspended_node_cannot_be_accepted(caplog):
    async with Service() as service:
        await service.roll(NEW, "n1", "n2")
        await service.order()
        term = service.nodes["n1"].status().term
        AcceptanceFile(service.disks["n3"], "data").create()
        await asyncio.sleep(2)
        assert service.nodes["n1"].status().term == term
        assert "n3: its state cannot be accepted" in caplog.text
        await service.roll(NEW, "n3")
        await service.check()


@pytest.mark.long
@virtual
async def test_an_added_object_can_be_discarded():
    old = OLD.source + "def objects(): return [Shop()]\n"
    async with Service() as service:
        await service.roll(old.replace("[Shop()]", "[Shop(), replog.named('outlet', Shop())]"), *service.names)
        await service.check()
        with pytest.raises(IncompatibleSchema, match="add 'outlet' to the setting"):
            await service.deploy(old, "n1")
        service._node_options["discard"] = ["outlet"]
        await service.roll(old, *service.names)
        await service.check()
        del service._node_options["discard"]
        service.kill("n1")
        await service.roll(old, "n1")
        await service.check()


@pytest.mark.long
@virtual
async def test_what_a_command_writes_to_a_new_object_survives_the_rest_of_the_deployment():
    new = OLD.source.replace("        self.cities.add", "        mails.put(number)\n        self.cities.add")
    new += "mails = replog.objects.Queue[int]()\ndef objects(): return [Shop(), mails]\n"
    async with Service() as service:
        for name in service.names:
            await service.roll(new, name)
            await service.order()
        await service.check()
        assert [len(node.state_machine.own_objects[1]) for node in service.nodes.values()] == [3, 3, 3]


@pytest.mark.long
@virtual
async def test_a_new_parameter_can_be_used_as_soon_as_its_code_is_in_force():
    new = OLD.source.replace("str, str]) ->", "str, str], price: int = 119) ->").replace("Order(119", "Order(price")
    async with Service() as service:
        await service.roll(new, "n1", "n2")
        await service.call(service.nodes["n1"].state_machine.own_objects[0].order, 100, {"city": "A"}, 5)
        await service.read("n3")
        await service.roll(OLD, "n1", "n2")
        await service.check()
        assert service.acknowledged["cents of 100"] == "5"


@pytest.mark.long
@virtual
async def test_a_forgotten_code_version_does_not_hold_up_a_migration():
    async with Service(code_version="unchanged") as service:
        service.begin_traffic()
        await service.roll(changed(OLD, ["migration"]), *service.names)
        await service.check()
        assert int(service.acknowledged["total1"]) > 1000
