"""`replog check` and `check_upgrade`, against a running node and its directory."""

import asyncio
import json
import re
import shutil
from dataclasses import dataclass

import pytest

import replog
from replog.cli.main import run
from replog.errors import ConfigError, IncompatibleSchema
from replog.filesystem import OS_FILE_SYSTEM
from replog.storage.outcomes import OutcomesFile
from replog.testing import check_upgrade
from tests import ROOT
from tests.data.compat import generate
from tests.integration.cluster_of_nodes import free_ports, settled, until
from tests.unit.objects.releases import Sale, Store, release_1, release_2

MODULE = "tests.unit.objects.releases"


@pytest.fixture
async def node(tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    cluster = replog.ClusterConfig(initial_members={"n1": address})
    config = replog.NodeConfig(
        node_id="n1", data_dir=tmp_path / "n1", bind_address=address, preallocate=False, insecure=True
    )
    async with replog.Node(cluster, config, release_1()) as node:
        await settled(node)
        await node.call(Store().put, "free", 0.0)
        await node.take_snapshot()
        await node.call(Store().sell, Sale("tea"))
        yield node


@pytest.fixture(params=["data_dir", "endpoints"])
def check(request, node):
    target = {request.param: node.config.directory if request.param == "data_dir" else node.bound_address}
    return lambda objects: asyncio.to_thread(check_upgrade, objects, **target)


def contents(directory):
    return {path: (path.stat().st_mtime_ns, path.is_file() and path.read_bytes()) for path in directory.rglob("*")}


class Careless(replog.Replicated):
    def __init__(self) -> None:
        self.prices: dict[str, float] = {}
        self.sales: list[Sale] = []

    @replog.command
    def put(self, name: str, price: str) -> None: ...

    sell = Store.sell


@pytest.mark.long
async def test_compatible_code_passes_and_nothing_is_changed(node, check):
    objects, index = release_2(), node.status().last_index

    assert await check(release_1) == []
    assert await check(objects) == []
    assert await check(f"{MODULE}:release_2") == []

    assert node.status().last_index == index
    assert objects[0].catalog == {}
    replog.Node(node.cluster, node.config, objects)  # they are not bound


async def test_every_incompatible_change_is_reported(check):
    with pytest.raises(IncompatibleSchema) as caught:
        await check({"Store": Careless()})

    assert all(
        any(problem.startswith(start) for problem in caught.value.problems)
        for start in (
            "the object post is stored",
            "Store.visits is stored",
            "Store.put().price changed from float to str",
            "the cluster uses Store.price,",
        )
    ), caught.value.problems


async def test_only_a_directory_can_show_that_a_command_may_be_removed(node):
    objects = [replog.removed("put")(type("Store", (Store,), {"put": None}))(), replog.removed("post")]

    assert check_upgrade(objects, data_dir=node.config.directory) == [
        "Store.put is removed; every node needs a snapshot from after its last call"
    ]
    with pytest.raises(IncompatibleSchema, match=r"Store\.put is removed.*check the data directory of each node"):
        await asyncio.to_thread(check_upgrade, objects, endpoints=node.bound_address)


class Unencodable(Store):
    def __init__(self) -> None:
        self.prices = object()


@dataclass
class CheckedSale(Sale):
    price: int = 0

    def __post_init__(self) -> None:
        self.price = {}["no such item"]


class Checking(Store):
    def __init__(self) -> None:
        self.prices: dict[str, float] = {}
        self.sales: list[CheckedSale] = []
        self.visits = 0


@pytest.mark.parametrize(("cls", "says"), [("Unencodable", "prices"), ("Checking", "no such item")])
async def test_the_command_exits_with_1_for_code_that_fails_as_the_node_starts(node, capsys, cls, says):
    await node.take_snapshot()
    objects = f"Store={__name__}:{cls}", "post=replog.objects:Queue[str]"

    assert await asyncio.to_thread(run, ["check", *objects, "--data-dir", node.config.directory]) == 1
    assert says in capsys.readouterr().out


class Refusing(Store):
    @replog.command
    def sell(self, sale: Sale) -> int:
        raise LookupError("sold out")


class Counting(Store):
    @replog.command
    def sell(self, sale: Sale) -> int:
        self.visits += 1
        self.sales.append(sale)
        return len(self.sales)


@pytest.mark.long
@pytest.mark.parametrize(("cls", "says"), [("Refusing", "another outcome"), ("Counting", "'Store.visits' differs")])
async def test_a_body_that_replays_differently_needs_a_clean_stop_and_a_new_version(node, tmp_path, capsys, cls, says):
    record, index = OutcomesFile(OS_FILE_SYSTEM, node.config.directory), node.applied_index
    await until(lambda: any(mark.parts and mark.index >= index for mark in record.load()))
    objects = f"Store={__name__}:{cls}", "post=replog.objects:Queue[str]"

    running, crashed = node.config.directory, str(shutil.copytree(node.config.directory, tmp_path / "crashed"))

    assert await asyncio.to_thread(run, ["check", *objects, "--strict", "--data-dir", running]) == 0
    assert re.match(f"note: behaviour changes: .*{says}.*a clean restart", capsys.readouterr().err)
    assert check_upgrade(",".join(objects), data_dir=running) == []
    for arguments in ([crashed], [running, "--code-version", node.status().code_version.split()[0]]):
        assert await asyncio.to_thread(run, ["check", *objects, "--data-dir", *arguments]) == 1
        assert says in capsys.readouterr().out


async def test_the_note_on_another_outcome_names_the_call_that_fails(node, capsys):
    record, index = OutcomesFile(OS_FILE_SYSTEM, node.config.directory), node.applied_index
    await until(lambda: any(mark.index >= index for mark in record.load()))
    objects = f"Store={__name__}:Refusing", "post=replog.objects:Queue[str]"

    assert await asyncio.to_thread(run, ["check", *objects, "--data-dir", node.config.directory]) == 0

    assert "With this code, Store.sell fails there with LookupError: sold out." in capsys.readouterr().err


class Rated(Store):
    def __init__(self) -> None:
        super().__init__()
        self.stars: int = 0


@pytest.mark.long
async def test_a_note_names_the_additions_that_a_rollback_would_delete(node, capsys):
    objects = f"Store={__name__}:Rated", "post=replog.objects:Queue[str]", "later=replog.objects:Queue[str]"

    for target in (["--data-dir", node.config.directory], ["--endpoints", node.bound_address]):
        assert await asyncio.to_thread(run, ["check", *objects, *target]) == 0
        assert "note: this code adds Store.stars, later; a rollback must" in capsys.readouterr().err


class Unvisited(Careless):
    put = Store.put


@pytest.mark.long
@pytest.mark.parametrize(("discard", "code"), [("Store.visit", 1), ("Store.visits,Store.visit", 0)])
async def test_a_note_names_a_misspelt_path_in_discard(node, capsys, discard, code):
    objects = f"Store={__name__}:Unvisited", "post=replog.objects:Queue[str]"

    for target in (["--data-dir", node.config.directory], ["--endpoints", node.bound_address]):
        assert await asyncio.to_thread(run, ["check", *objects, "--rollback", "--discard", discard, *target]) == code
        assert re.findall("note: `discard` names '(.*)'", capsys.readouterr().err) == ["Store.visit"]


async def test_migrations_are_tried_on_the_data_of_a_directory_that_stays_as_it_is(node, tmp_path):
    class Inverted(Store):
        @replog.migration(2)
        def invert(self) -> None:
            self.prices = {name: 1 / price for name, price in self.prices.items()}

    await node.stop()
    before = contents(tmp_path)

    with pytest.raises(IncompatibleSchema, match="invert to version 2 failed: ZeroDivisionError"):
        check_upgrade({"Store": Inverted(), "post": replog.removed()}, data_dir=tmp_path / "n1")

    assert contents(tmp_path) == before


@pytest.mark.long
async def test_a_past_migration_that_cannot_be_replayed_leads_to_a_snapshot(node):
    class Doubled(Store):
        factor = 2

        @replog.migration(2)
        def double(self) -> None:
            self.prices = {name: self.factor * price for name, price in self.prices.items()}

    class Tidied(Doubled):
        factor = None

    def check():
        objects = {"Store": Tidied(), "post": replog.removed()}
        return asyncio.to_thread(check_upgrade, objects, data_dir=node.config.directory)

    await node.stop()
    async with replog.Node(node.cluster, node.config, {"Store": Doubled(), "post": replog.removed()}) as upgraded:
        await upgraded.call(Store().put, "tea", 1.0)
        with pytest.raises(IncompatibleSchema, match="replog snapshot take"):
            await check()
        await upgraded.take_snapshot()
        await check()


@pytest.mark.long
async def test_the_command_prints_its_findings_and_exits_with_1_for_an_error(node, capsys):
    async def replog_check(*arguments):
        code = await asyncio.to_thread(run, ["check", *arguments])
        return code, capsys.readouterr().out.splitlines()

    store, live = f"{MODULE}:Store", ("--endpoints", node.bound_address)

    good = await replog_check(store, "post=replog.objects:Queue[str]", *live)
    code, lines = await replog_check(store, "--data-dir", node.config.directory, "--json")

    assert good == (0, ["compatible (errors: 0, warnings: 0)"])
    assert (code, [json.loads(line)["level"] for line in lines]) == (1, ["error"])
    assert (await replog_check("kv", *live))[0] == 2
    assert (await replog_check(store, "--data-dir", "nowhere"))[0] == 2


@pytest.mark.parametrize("release", ["format-2", "format-3"])
def test_the_directory_of_an_earlier_release_can_be_checked(tmp_path, release):
    fixture = ROOT / "tests/data/compat" / release
    directory = shutil.copytree(next((fixture / "objects").rglob("hard_state")).parent, tmp_path / "objects")
    objects = generate.objects()

    (warning,) = check_upgrade(objects, data_dir=directory)
    del objects["names"]

    assert warning.startswith("no schema is recorded yet")
    with pytest.raises(IncompatibleSchema, match="the object names is stored"):
        check_upgrade(objects, data_dir=directory)
    with pytest.raises(ConfigError, match="a node with replicated objects"):
        check_upgrade(objects, data_dir=next((fixture / "kv").rglob("hard_state")).parent)
