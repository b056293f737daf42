"""The code samples of the documentation are valid, and those of the guides run.

Other tests run the test clusters of reference/testing.md, the retry loop of sql.md, and the
first sample of embedding.md.
"""

import ast
import asyncio
import contextlib
import dataclasses
import inspect
import logging
import re
import subprocess
import sys
import textwrap
from importlib import import_module
from types import SimpleNamespace

import pytest

import replog
from replog.client.admin import AdminClient, add_learner
from replog.events import EventLogService
from replog.server import config_file
from replog.server.local import LocalCluster
from replog.server.local_files import free_ports
from replog.testing.shell import VirtualCluster, run
from replog.text.source import parse_source
from tests import ROOT
from tests.docs.test_documentation import PAGES

pytestmark = pytest.mark.long

SAMPLE_MODULES = {"flags", "shop", "stock", "tickets", "visits", "web"}
"""Modules that a page tells the reader to create."""


def samples(page, language="python"):
    text = (ROOT / page).read_text(encoding="utf-8")
    return [textwrap.dedent(block) for block in re.findall(rf"(?ms)^ *```{language}\n(.*?)^ *```", text)]


def sample(page, containing):
    (found,) = [each for each in samples(page) if containing in each]
    return found


def run_program(source, directory):
    (directory / "program.py").write_text(source)
    done = subprocess.run([sys.executable, "program.py"], cwd=directory, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    assert "member address" not in done.stderr
    return done.stdout


def on_a_free_port(source):
    return source.replace(":7000", f":{free_ports(1)[0]}")


def with_nodes(source, *addresses):
    """Replace the sample's list of local nodes."""
    return re.sub(r'\["127\.0\.0\.1:700[^]]*\]', str(list(addresses)), source)


# -- Every sample --


def check_sample(source):
    """Compile it, import what it imports, and check its uses of replog's names and signatures."""
    compile(source, "sample", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    nodes = list(ast.walk(parse_source(source)))
    names = {"replog": replog}
    for node in nodes:
        if isinstance(node, ast.Import | ast.ImportFrom) and getattr(node, "module", "") not in SAMPLE_MODULES:
            exec(ast.unparse(node), names)

    def resolve(node):
        if isinstance(node, ast.Attribute) and (owner := resolve(node.value)) is not None:
            return getattr(owner, node.attr)
        return names.get(node.id) if isinstance(node, ast.Name) else None

    for node in nodes:
        resolve(node)
        called = resolve(node.func) if isinstance(node, ast.Call) else None
        if getattr(called, "__module__", "").startswith("replog"):
            keywords = {keyword.arg: None for keyword in node.keywords if keyword.arg}
            if called.__init__ is Exception.__init__:  # it has no signature, and takes no keywords
                assert not keywords
            else:
                inspect.signature(called).bind_partial(*node.args, **keywords)


@pytest.mark.parametrize("page", [page for page in PAGES if samples(page)], ids=lambda page: page.name)
def test_python_samples_compile_and_use_the_api_as_it_is(page):
    for source in samples(page):
        check_sample(source)


@pytest.mark.parametrize(
    ("source", "error"),
    [
        ("async with node:", SyntaxError),
        ("from replog.kv import Missing", ImportError),
        ("replog.blocking.Missing", AttributeError),
        ("from replog import ReplogClient\nReplogClient([], missing=1)", TypeError),
    ],
)
def test_a_wrong_sample_is_found(source, error):
    with pytest.raises(error):
        check_sample(source)


def test_configuration_samples_load(tmp_path):
    sources = [source for page in PAGES for source in samples(page, "toml")]
    path = tmp_path / "replog.toml"
    path.touch(mode=0o600)

    assert sources
    for source in sources:
        path.write_text(source)
        config_file.load(str(path), {"REPLOG_NODE_ID": "n1", "REPLOG_DATA_DIR": "data"})


# -- Programs --


@pytest.mark.slow
@pytest.mark.parametrize("page", ["README.md", "docs/getting-started.md"])
def test_the_introductory_program_keeps_its_count(page, tmp_path):
    (tmp_path / "visits.py").write_text(sample("docs/getting-started.md", "class Visits"))
    program = on_a_free_port(sample(page, "# 1, and 2 on the next run"))

    assert [run_program(program, tmp_path) for _ in range(2)] == ["1\n", "2\n"]


@pytest.mark.slow
async def test_the_tutorial_client_finds_its_certificate_and_reads_its_write(tmp_path):
    program = sample("docs/getting-started.md", "KeyValueClient")
    with LocalCluster.create(str(tmp_path / "data"), 1, secure=True) as cluster:
        cluster.start_all()
        await cluster.wait_serving()

        printed = run_program(re.sub(r"127\.0\.0\.1:700\d", cluster.nodes["n1"].address, program), tmp_path)
        await cluster.disconnect()

    assert "value=b'on'" in printed


@pytest.mark.slow
async def test_the_tutorial_calls_the_object_that_its_nodes_host(tmp_path, monkeypatch):
    module = sample("docs/getting-started.md", "class Visits")
    monkeypatch.chdir(tmp_path)
    with LocalCluster.create("data", 1, process={"app": "visits:Visits"}, secure=True) as cluster:
        (tmp_path / "visits.py").write_text(re.sub(r"127\.0\.0\.1:700\d", cluster.nodes["n1"].address, module))
        cluster.start_all()
        await cluster.wait_serving()

        printed = run_program("import visits; print(visits.visit(), visits.visit())", tmp_path)
        await cluster.disconnect()

    assert printed == "1 2\n"


def test_the_samples_of_the_key_value_guide_run_in_order(capsys):
    async def main():
        async with VirtualCluster(replog.kv.KeyValueStore) as cluster:
            await execute("".join(samples("docs/key-value.md")), {"store": replog.kv.KeyValueClient(cluster.client())})

    run(main(), seed=1)

    assert "fencing token" in capsys.readouterr().out


def test_the_sale_of_the_key_value_guide_counts_each_order_once():
    exec(sample("docs/key-value.md", "def sell_tea"), names := {})

    async def main():
        async with VirtualCluster(replog.kv.KeyValueStore, count=1) as cluster:
            store = names["store"] = replog.kv.KeyValueClient(cluster.client())
            await store.put(b"stock/tea", b"2")

            assert await asyncio.gather(*map(names["sell_tea"], [b"a", b"a", b"b", b"a"])) == [True] * 4
            assert [await names["sell_tea"](each) for each in (b"a", b"c")] == [True, False]
            assert (await store.get(b"stock/tea")).value == b"0"

    run(main(), seed=1)


def test_the_mirror_of_the_key_value_guide_outlasts_an_outage_reads_all_pages_and_follows_writes():
    exec(sample("docs/key-value.md", "def mirror"), names := {})
    large = {b"stock/%d" % number: bytes(replog.kv.commands.PAGE_BYTES_MAX // 2) for number in range(3)}

    async def main():
        async with VirtualCluster(replog.kv.KeyValueStore, count=1) as cluster:
            store = names["store"] = replog.kv.KeyValueClient(cluster.client())
            for key, value in (*large.items(), (b"stock/rice", b"7"), (b"other", b"1")):
                await store.put(key, value)
            cluster.kill("n1")
            mirroring = asyncio.create_task(names["mirror"](b"stock/", copy := {}))
            await asyncio.sleep(30)
            await cluster.start("n1")
            await asyncio.sleep(5)
            await store.put(b"stock/tea", b"10")
            await store.delete(b"stock/rice")
            await asyncio.sleep(1)
            mirroring.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await mirroring

            assert copy == large | {b"stock/tea": b"10"}

    run(main(), seed=1)


@pytest.mark.slow
def test_the_embedded_state_machine_prints_what_its_comments_say(tmp_path):
    (tmp_path / "tickets.py").write_text(sample("docs/state-machines.md", "class Tickets"))
    program = on_a_free_port(sample("docs/state-machines.md", "asyncio.run"))

    assert run_program(program, tmp_path).splitlines() == re.findall(r"print\(.*\)  # (.*)", program)


@pytest.mark.parametrize(("page", "name"), [("state-machines", "test_tickets"), ("reference/testing", "test_flags")])
def test_the_state_machine_checks_pass(page, name, tmp_path):
    (tmp_path / "tickets.py").write_text(sample("docs/state-machines.md", "class Tickets"))
    (tmp_path / "flags.py").write_text(sample("docs/embedding.md", "class Flags"))

    run_program(sample(f"docs/{page}.md", name) + f"\n{name}()", tmp_path)


# -- The fragments of embedding.md and locks.md --

FRAGMENTS = samples("docs/embedding.md")[1:] + samples("docs/locks.md")
NODE_FRAGMENTS = [each for each in FRAGMENTS if "node." in each and " as node:" not in each]


@dataclasses.dataclass
class Mail:
    to: str


@pytest.fixture
def guide(tmp_path, monkeypatch):
    """The names that the fragments assume. `calls` records the application's functions."""
    (tmp_path / "guide_flags.py").write_text(sample("docs/embedding.md", "class Flags"))
    monkeypatch.syspath_prepend(tmp_path)
    calls = []

    async def work(*_, **__):
        calls.append("work")
        await asyncio.sleep(1)

    names = dict.fromkeys(["write_report", "run_what_is_due", "send"], work)
    yield names | vars(import_module("guide_flags")) | {"calls": calls, "logging": logging, "Mail": Mail}
    del sys.modules["guide_flags"]


async def execute(source, names):
    running = eval(compile(source, "sample", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names)
    if running is not None:
        await running


@pytest.mark.parametrize("source", NODE_FRAGMENTS, ids=lambda source: re.search(r"node\.(\w+)", source)[1])
def test_a_fragment_runs_on_a_node(source, guide, caplog):
    async def main():
        async with VirtualCluster(lambda: [guide["Flags"](), replog.objects.Queue[Mail]()]) as cluster:
            node = cluster.nodes[await cluster.leader()]
            guide.update(node=node, flags=guide["Flags"](), mails=replog.objects.Queue[Mail]())
            running = asyncio.create_task(execute(source, guide))
            await asyncio.sleep(1)
            await node.call(guide["flags"].put, "dark", True)  # something for the change streams
            await asyncio.sleep(1)
            running.cancel()  # some loop forever
            with contextlib.suppress(asyncio.CancelledError):
                await running

    run(main(), seed=1)

    assert bool(guide["calls"]) == bool(re.search("write_report|run_what_is_due|send", source))
    assert ("change" in guide) == ("changes" in source)
    assert "has failed" not in caplog.text
    assert guide.get("cache") == ({"flags": {"dark": True}} if "watch" in source else None)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("page", "node_class"), [("docs/embedding.md", "blocking.Node"), ("docs/reference/objects.md", "ThreadedNode")]
)
def test_a_fragment_runs_its_node_in_a_thread(page, node_class, guide, tmp_path):
    source = sample(page, f"replog.{node_class}(")
    guide.update(
        cluster=replog.ClusterConfig(initial_members={"n1": "127.0.0.1:7000"}),
        config=replog.NodeConfig(node_id="n1", data_dir=tmp_path / "data"),
        flags=guide["Flags"](),
        write_report=lambda token: None,
    )

    asyncio.run(execute(source, guide)) if "await" in source else exec(source, guide)

    assert guide["flags"].flags == {"dark": True}


def test_the_sessions_of_the_guide_expire(guide):
    exec(sample("docs/reference/objects.md", "class Sessions"), guide)
    sessions = guide["Sessions"]()

    sessions.open("ann", 5)
    assert sessions.wakes_at() == 5000
    sessions.advance(5000)

    assert sessions.ends == {}


def test_the_locks_of_the_guide_expire():
    exec(sample("docs/state-machines.md", "class Locks"), names := {})
    locks = names["Locks"]()
    entry = SimpleNamespace(payload=b"report", time=0, index=7)

    assert [locks.apply(entry), locks.apply(entry)] == [b"7", b"taken"]
    locks.advance(locks.wakes_at())

    assert locks.apply(entry) == b"7"


def test_the_event_log_samples_run():
    async def main():
        async with VirtualCluster(EventLogService, count=1) as cluster, cluster.client() as client:
            first, *others = samples("docs/events.md")
            handled = []
            names = {
                "saved_cursor": None,
                "update_view": lambda data, cursor: handled.append(data),
                "send_mail": lambda data: asyncio.sleep(0, handled.append(data)),
                "invoice_for": bytes.upper,
                "make_invoice": lambda data: asyncio.sleep(0, data.upper()),
                "outbox": [SimpleNamespace(stream="account-4", data=b"", number=each) for each in range(900)],
            }
            for source in (with_nodes(first, cluster.addresses["n1"]), *others):
                with contextlib.suppress(TimeoutError):  # subscriptions never end
                    async with asyncio.timeout(8):
                        await eval(compile(source, "sample", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names)
                names["log"] = log = names["EventLog"](client)
                if not await log.version("orders"):
                    await log.append("orders", b"teapot")

            assert handled == [b"teapot"] * 2
            assert [each.data async for each in log.read("invoices")] == [
                b"17",
                b"PLACED",
                b"PAID",
                b"SHIPPED",
                b"PAID",
            ]
            assert (await log.version("order-17"), [each async for each in log.read("order-17")]) == (4, [])
            assert [each.version async for each in log.read("account-4")] == [900]

    run(main(), seed=1)


# -- scaling.md --


def test_a_read_replica_answers_without_the_voters_until_its_state_is_too_old(guide):
    source = sample("docs/scaling.md", "follow_leader=False")

    async def main():
        cluster = VirtualCluster(guide["Flags"], count=4)
        voters = {name: cluster.addresses[name] for name in ("n1", "n2", "n3")}
        cluster.config = dataclasses.replace(cluster.config, initial_members=voters)
        await cluster.start(*voters)
        cluster.config = dataclasses.replace(cluster.config, initial_members={})
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(cluster.stop)
            await cluster.start("n4")
            leader = await cluster.leader()
            admin = await stack.enter_async_context(AdminClient(voters[leader]))
            await admin.change_membership([add_learner("n4", cluster.addresses["n4"], stays=True)])
            guide["flags"] = guide["Flags"]()
            await cluster.nodes[leader].call(guide["flags"].put, "dark", True)
            await asyncio.sleep(2)
            for name in voters:
                cluster.kill(name)
            read = source.replace("10.0.0.4:7000", cluster.addresses["n4"])

            await execute(read, guide)
            assert guide["dark"] is True

            await asyncio.sleep(6)
            with pytest.raises(replog.errors.Unavailable):
                await execute(read, guide)

    run(main(), seed=1)


@pytest.mark.slow
async def test_the_partitioned_program_stores_each_customer_in_one_cluster(tmp_path):
    program = sample("docs/scaling.md", "def cluster_of")
    stored = {}
    with contextlib.ExitStack() as stack:
        clusters = {}
        for name, ports in (("red", "700"), ("blue", "701")):
            cluster = clusters[name] = stack.enter_context(LocalCluster.create(str(tmp_path / name), 1, secure=True))
            cluster.start_all()
            program = re.sub(rf'127\.0\.0\.1:{ports}\d(?=")', cluster.nodes["n1"].address, program)
        for cluster in clusters.values():
            await cluster.wait_serving()

        printed = run_program(program, tmp_path)

        for name, cluster in clusters.items():
            async with replog.kv.KeyValueClient(cluster.client()) as store:
                stored[name] = [item.key.removesuffix(b"/plan") async for item in store.scan(b"")]
            await cluster.disconnect()

    assert all(stored.values())
    assert printed.splitlines() == sorted(f"{each} {name} b'free'" for name in stored for each in stored[name])
