"""`replog backup restore`, `backup log`, `up --restore` and `moved --addresses`, end to end."""

from __future__ import annotations

import asyncio
import json
import re
import shlex
import shutil
import signal
import sys
import tomllib
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from replog import Replicated, command
from replog.cli.backup_restore import restore_local_nodes
from replog.errors import ConfigError
from replog.events import EventLog, EventLogService
from replog.kv.client import KeyValueClient
from replog.restore import plan_restore, restore_node
from replog.rpc.etcd import api_pb2 as pb
from replog.server.config_file import load, render
from replog.server.local import LocalCluster
from replog.sqlite import SQLService, dbapi, protocol
from tests.containers.guide import commands
from tests.integration.backup.support import NEVER, real_node, shipped
from tests.integration.restore.clusters import configure, contents, replog, restore_all, running

pytestmark = pytest.mark.slow

GUIDE = Path(__file__).parents[3] / "docs" / "backup.md"


async def keys_of(store):
    return {item.key: item.value for item in (await store.content())[1]}


async def make_mistake(store):
    for number in range(3):
        await store.put(b"orders/%d" % number, b"order")
    await asyncio.sleep(0.05)  # the mistake has a time of its own
    await store.call(
        "KV/DeleteRange", pb.DeleteRangeRequest(key=b"orders/", range_end=b"orders0"), pb.DeleteRangeResponse
    )
    return await store.put(b"later", b"write")


ORDERS = {b"orders/%d" % number: b"order" for number in range(3)}


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    """The directory of a stopped cluster with `b.rbk`, whose log has a mistaken deletion."""
    directory = tmp_path_factory.mktemp("restore") / "old"

    async def main():
        async with running(configure(directory, "a")) as ((node,), store):
            await node.take_snapshot()
            await make_mistake(store)
            await node.create_backup(directory / "b.rbk")

    asyncio.run(main())
    return directory


def mistake_in(source):
    (line,) = replog("backup", "log", source, "--grep", "delete", "--json").out.splitlines()
    return json.loads(line)


@pytest.mark.long
async def test_a_backup_of_one_node_becomes_a_cluster_of_three(old, tmp_path):
    configs = configure(tmp_path / "new", "x", "y", "z")

    restore_all(old / "b.rbk", configs)

    async with running(configs) as (_, store):
        assert await keys_of(store) == {b"later": b"write"}
        assert await store.put(b"k", b"") > 10**15


@pytest.mark.long
async def test_a_time_and_an_index_select_the_same_point(old, tmp_path):
    mistake = mistake_in(old / "b.rbk")
    assert mistake["command"] == "delete --prefix orders/"
    before = datetime.fromisoformat(mistake["time"]) - timedelta(milliseconds=1)
    by_time = plan_restore(old / "b.rbk", to_time=before)
    first, second = configs = configure(tmp_path / "new", "x", "y")

    target = load(str(first), {})
    restore_node(by_time, target.cluster, target.node)
    restore_all(old / "b.rbk", [second], "--to-index", by_time.index)

    assert by_time.index < mistake["index"]
    async with running(configs) as (_, store):
        assert await keys_of(store) == ORDERS


async def test_an_exported_snapshot_is_restored_with_flags_alone(old, tmp_path):
    shutil.copytree(old / "a", tmp_path / "a")
    assert replog("snapshot", "export", tmp_path / "a", tmp_path / "saved").code == 0
    (config,) = configure(tmp_path / "new", "x")
    members = f"x={load(str(config), {}).node.bind_address}"
    flags = (
        "--node-id",
        "x",
        "--cluster-id",
        "new",
        "--data-dir",
        tmp_path / "new" / "x",
        "--initial-members",
        members,
    )

    assert "only the state at index" in replog("backup", "restore", tmp_path / "saved", *flags, "--to-index", 999).err
    assert replog("backup", "restore", tmp_path / "saved", *flags).code == 0

    async with running([config]) as (_, store):
        assert await store.put(b"k", b"") > 10**15


async def test_nodes_that_join_by_address_are_restored_with_their_own_files(old, tmp_path):
    configs = configure(tmp_path / "new", "x", "y")
    members = load(str(configs[0]), {}).cluster.initial_members
    for config in configs:
        sections = tomllib.loads(config.read_text())
        del sections["cluster"]["initial_members"]
        sections["node"] |= {"bind_address": members[config.stem], "join": [*members.values()], "expected_size": 2}
        config.write_text(render(sections))

    refused = replog("backup", "restore", old / "b.rbk", "--config", configs[0])
    restore_all(old / "b.rbk", configs, "--initial-members", ",".join(map("=".join, members.items())))

    assert "--initial-members" in refused.err
    async with running(configs) as (_, store):
        assert await keys_of(store) == {b"later": b"write"}


def test_a_dry_run_shows_the_point_and_changes_nothing(old, tmp_path):
    (config,) = configure(tmp_path / "new", "x")
    index = mistake_in(old / "b.rbk")["index"] - 1

    alone = replog("backup", "restore", old / "b.rbk", "--to-index", index, "--dry-run", "--json")
    shown = replog("backup", "restore", old / "b.rbk", "--to-index", index, "--dry-run", "--config", config)

    assert json.loads(alone.out).items() >= {"index": index, "cluster_id": "old", "executed": False}.items()
    assert f"point: index {index}, written at 20" in shown.out
    assert f"left out: entries {index + 1} to" in shown.out
    assert not (tmp_path / "new" / "x").exists()


def test_keeping_revisions_warns_if_the_backup_has_later_entries(old, tmp_path):
    (config,) = configure(tmp_path / "new", "x")
    restore = ("backup", "restore", old / "b.rbk", "--config", config, "--keep-revisions", "--dry-run")

    earlier, latest = replog(*restore, "--to-index", mistake_in(old / "b.rbk")["index"] - 1), replog(*restore)

    assert (earlier.code, latest.code) == (0, 0)
    assert ("--keep-revisions" in earlier.err, "--keep-revisions" in latest.err) == (True, False)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (("--to-index", 10**6), "no backup covers index 1000000; available: index"),
        (("--to-time", "2001-01-01"), "no backup covers"),
        (("--to-time", f"{datetime.now(UTC).year + 2}-01-01"), "the backup ends before"),
        (("--to-time", "teatime"), "--to-time: found 'teatime'"),
        (("--to-time", "2001-01-01", "--to-index", 1), "mutually exclusive"),
        (("--initial-members", "other=h:1"), "including this node, x"),
    ],
)
def test_an_impossible_request_changes_nothing(old, tmp_path, options, message):
    (config,) = configure(tmp_path / "new", "x")

    done = replog("backup", "restore", old / "b.rbk", "--config", config, *options)

    assert done.code
    assert message in done.err
    assert not (tmp_path / "new" / "x").exists()


def test_a_rehearsal_selects_a_backup_like_a_restore(old, tmp_path):
    restored = replog("backup", "restore", old, "--backup", "missing.rbk", "--dry-run")
    rehearsed = replog("up", "--restore", old, "--backup", "missing.rbk", "--dir", tmp_path)

    assert "missing.rbk" in restored.err
    assert (rehearsed.code, rehearsed.err) == (restored.code, restored.err)
    assert "need --restore" in replog("up", "--backup", "b.rbk", "--dir", tmp_path).err


def test_existing_data_needs_force_and_survives_a_bad_source(old, tmp_path):
    configs = configure(tmp_path / "new", "x")
    (tmp_path / "new" / "x" / "lost+found").mkdir(parents=True, mode=0o700)  # as on a fresh volume
    restore_all(old / "b.rbk", configs)
    before, whole = contents(tmp_path / "new"), (old / "b.rbk").read_bytes()
    flipped = whole[:-60] + bytes((whole[-60] ^ 1,)) + whole[-59:]

    assert "pass --force" in replog("backup", "restore", old / "b.rbk", "--config", configs[0]).err
    for data, message in ((whole[:-1], "truncated"), (flipped, "corrupt"), (b"", "empty"), (b"text", "unknown file")):
        (tmp_path / "bad").write_bytes(data)
        done = replog("backup", "restore", tmp_path / "bad", "--config", configs[0], "--force")
        assert (done.code, message in done.err) == (1, True), done.err

    assert contents(tmp_path / "new") == before
    restore_all(old / "b.rbk", configs, "--force")
    assert contents(tmp_path / "new") != before


@pytest.mark.long
async def test_copied_directories_start_at_new_addresses_after_one_command_each(tmp_path):
    (tmp_path / "here").mkdir()
    async with running(configure(tmp_path / "here" / "c", "x", "y")) as (_, store):
        revision = await store.put(b"k", b"v")
    shutil.copytree(tmp_path / "here", tmp_path / "there")
    configs = configure(tmp_path / "there" / "c", "x", "y")
    members = load(str(configs[0]), {}).cluster.initial_members
    addresses = ",".join(f"{name}={address}" for name, address in members.items())

    for name in members:
        directory = tmp_path / "there" / "c" / name
        before = contents(directory)
        assert "nothing was changed" in replog("moved", directory, "--addresses", addresses).out
        assert contents(directory) == before
        assert f"-> {members[name]}" in replog("moved", directory, "--addresses", addresses, "--yes").out

    async with running(configs) as (_, store):
        assert await store.put(b"k", b"w") == revision + 1


def grep(backup, text, field="summary"):
    found = replog("backup", "log", getattr(backup, "path", backup), "--grep", text, "--json")
    assert found.code == 0, found.err
    return [json.loads(line)[field] for line in found.out.splitlines()]


async def test_the_log_is_searched_beyond_the_text_that_it_shows(tmp_path):
    async with real_node(tmp_path / "register") as node:
        await node.propose(b"first")
        await node.take_snapshot()
        for text in ("INSERT; " * 100 + "DROP TABLE notes", "DELETE 'Zoë'", "other"):
            await node.propose(text.encode())
        backup = await node.create_backup(tmp_path / "register.rbk")

    assert grep(backup, "DROP TABLE", "command") == grep(backup, "DROP TABLE") == ["...DROP TABLE notes"]
    assert grep(backup, "DELETE 'Zoë") == grep(backup, r"Zo\xc3") == [r"DELETE 'Zo\xc3\xab'"]
    assert grep(backup, "absent") == []


async def test_the_log_is_searched_for_whole_keys_as_they_are_typed(tmp_path):
    long = "k" * 300 + "/end"
    async with running(configure(tmp_path, "a")) as ((node,), store):
        await store.put(long.encode(), b"secret")
        await store.put(b"O'Brien", b"secret")
        backup = await node.create_backup(tmp_path / "b.rbk")

    assert grep(backup, "/end") == grep(backup, f"put {long}") == [f"put {long}"]
    assert grep(backup, "put k") == [f"put {long[:200]}..."]
    assert len(grep(backup, "put O'Brien")) == 1
    assert grep(backup, "secret") == []


class Inventory(Replicated):
    def __init__(self) -> None:
        self.items: list[str] = []

    @command
    def add(self, item: str) -> None:
        self.items.append(item)

    @command
    def wipe(self) -> None:
        self.items.clear()


async def test_the_log_shows_calls_of_objects_and_finds_them_by_their_arguments(tmp_path):
    inventory = Inventory()
    async with real_node(tmp_path / "objects", lambda: [inventory]) as node:
        await node.call(inventory.add, "first")
        await node.take_snapshot()
        await node.call(inventory.add, "x" * 300 + "Zoë")
        await node.call(inventory.wipe)
        backup = await node.create_backup(tmp_path / "b.rbk")

    assert grep(backup, "") == ["Inventory.add(...)", "Inventory.wipe()"]
    assert grep(backup, "wipe()") == grep(backup, "Inventory.wipe:") == ["Inventory.wipe()"]
    assert grep(backup, "Zoë") == ["Inventory.add(...)"]
    assert grep(backup, "absent") == []
    assert "x" * 50 in grep(backup, "Inventory.add", "command")[0]
    assert grep(backup, "wipe()", "command") == grep(backup, "Inventory.wipe:", "command") != ["Inventory.wipe()"]


async def test_the_log_shows_commands_of_the_event_log_and_finds_them_by_their_data(tmp_path):
    async with real_node(tmp_path / "events", EventLogService) as node:
        log = EventLog(node)
        await log.append("first", b"")
        await node.take_snapshot()
        await log.append_batch([("a", b"paid"), ("b\n", b""), ("a", b"")])
        await log.set_retention(max_bytes=2**30)
        await log.delete_consumer("mailer")
        await node.propose_many([b"garbage"])
        backup = await node.create_backup(tmp_path / "b.rbk")

    append = r"append a, b\n"
    assert grep(backup, "") == [append, "set retention", "delete consumer mailer", "garbage"]
    assert grep(backup, "paid") == grep(backup, "append a") == [append]
    assert "paid" in grep(backup, "", "command")[0]
    assert "paid" not in replog("backup", "log", backup.path).out


async def test_the_log_shows_sql_statements_and_finds_them_by_their_parameters(tmp_path):
    def write(address):
        with closing(dbapi.connect(address)) as db:
            with db:
                db.execute("CREATE TABLE zoë\n    (name)")
            with db:
                db.executemany("INSERT INTO zoë VALUES (?)", [["Ann"], ["Bob"]])
                db.execute(long)
                db.execute("DROP\nTABLE zoë")

    long = f"DELETE FROM zoë WHERE name = '{'x' * 300}y'"
    # A single backup would begin at the latest snapshot, which this service may take at any time.
    async with real_node(tmp_path / "sql", SQLService, backup_to=(backup := tmp_path / "backup"), **NEVER) as node:
        await shipped(node)
        await asyncio.to_thread(write, node.bound_address)
        part = protocol.Stage(b"upload", [protocol.Statement("DELETE FROM staged", [[]], 0, b"")])
        await node.propose_many([protocol.pack(bytes(16), part), b"garbage"])
        await shipped(node)

    assert grep(backup, "CREATE") == ["CREATE TABLE zoë (name)"]
    assert grep(backup, "Bob") == grep(backup, "INSERT")
    assert grep(backup, "INSERT") == [f"INSERT INTO zoë VALUES (?); {long}"[:200] + "..."]
    assert grep(backup, "DROP TABLE", "command") == grep(backup, "DROP TABLE") == ["...DROP TABLE zoë"]
    assert grep(backup, "")[-2:] == ["stage DELETE FROM staged", "(invalid)"]


async def test_a_backup_of_another_state_machine_is_noticed_before_the_node_starts(tmp_path):
    async with real_node(tmp_path / "register") as node:
        backup = await node.create_backup(tmp_path / "register.rbk")
    (config,) = configure(tmp_path / "new", "a")

    previewed = replog("backup", "restore", backup.path, "--config", config, "--dry-run")
    with pytest.raises(ConfigError, match="state machine, Register"):
        restore_local_nodes(plan_restore(backup.path), [str(config)], force=True)

    assert (previewed.code, "is of Register; set app" in previewed.err) == (0, True)


async def test_a_backup_of_the_sql_service_asks_for_its_short_name(tmp_path):
    async with real_node(tmp_path / "sql", SQLService) as node:
        backup = await node.create_backup(tmp_path / "sql.rbk")

    (config,) = configure(tmp_path / "new", "a")

    with pytest.raises(ConfigError, match="state machine, sql"):
        restore_local_nodes(plan_restore(backup.path), [str(config)], force=True)


def test_verify_reads_an_exported_snapshot(old, tmp_path):
    assert replog("snapshot", "export", old / "a", tmp_path / "exported").code == 0
    verified = replog("backup", "verify", tmp_path / "exported")
    (tmp_path / "cut").write_bytes((tmp_path / "exported").read_bytes()[:-1])
    cut = replog("backup", "verify", tmp_path / "cut", "--json")

    assert (verified.code, "exported snapshot" in verified.out) == (0, True)
    assert (cut.code, json.loads(cut.out)["ok"]) == (1, False)


@pytest.mark.long
async def test_a_location_follows_a_cluster_to_its_restored_successor(tmp_path):
    backups = tmp_path / "backups"
    configs = configure(tmp_path / "orders", "a", backup_to=str(backups))
    async with running(configs) as ((node,), store):
        await shipped(node)
        await asyncio.sleep(1)  # the snapshot is older than the restore takes
        await store.put(b"kept", b"")
        index = node.applied_index
        await store.put(b"undone", b"")
        await shipped(node)
    first = plan_restore(backups, to_index=index)
    restore_all(backups, configs, "--force", "--to-index", index)
    async with running(configs) as ((node,), store):
        await shipped(node)
        await store.put(b"new", b"")
        await node.create_backup(backups)

    assert plan_restore(backups, to_index=index).source == first.source
    assert plan_restore(backups, to_time=first.time).source == first.source
    latest = plan_restore(backups, backup=max(each.name for each in backups.iterdir() if each.is_dir()))
    advice = re.search(r"with (--.*),", latest.describe())[1].split()
    assert f"source: backup {latest.source} " in replog("backup", "restore", backups, "--dry-run", *advice).out
    searched = replog("backup", "log", backups, "--grep", "undone")
    assert (searched.out, Path(first.source).name in searched.err) == ("", True)
    searched = replog("backup", "log", backups, "--grep", "undone", "--backup", Path(first.source).name)
    assert ("put undone" in searched.out, searched.err) == (True, "")
    restore_all(backups, configs, "--force")
    async with running(configs) as (_, store):
        assert set(await keys_of(store)) == {b"kept", b"new"}


@pytest.mark.long
async def test_the_guide_undoes_a_deletion_from_a_continuous_backup(tmp_path):
    store_path = tmp_path / "backups"
    configs = configure(tmp_path / "orders", "n1", "n2", "n3", backup_to=str(store_path))
    async with running(configs) as (_, store):
        async with asyncio.timeout(60):
            while (await asyncio.to_thread(replog, "backup", "list", store_path)).code:
                await asyncio.sleep(0.1)
            lost = await make_mistake(store)
            while "put later" not in (await asyncio.to_thread(replog, "backup", "log", store_path)).out:
                await asyncio.sleep(0.2)
    section = GUIDE.read_text().partition("### Undoing an accidental deletion")[2].partition("\n## ")[0]
    find, preview, rehearse = re.findall(r"(?m)^\$ replog ((?:backup|up) .*)$", section)
    trial, restore = (commands("backup", "Restoring", {"\\\n": ""}, each).split("\nreplog ")[1] for each in (1, 2))

    def arguments(line, index=0):
        line = re.sub(r"--to-index \d+", f"--to-index {index}", line)
        return shlex.split(line.replace("/mnt/backups/orders", str(store_path)))

    index = int(replog(*arguments(find)).out.split()[0]) - 1
    plan = replog(*arguments(preview, index)).out
    assert f"point: index {index}" in plan
    name = re.search(r"source: backup \S+/(\S+)", plan)[1]

    command = (sys.executable, "-m", "replog_program", *arguments(rehearse, index))
    up = await asyncio.create_subprocess_exec(*command, cwd=tmp_path, stdout=asyncio.subprocess.PIPE)
    try:
        async with asyncio.timeout(120):
            while b"ctrl-c" not in (line := await up.stdout.readline()).lower():
                assert line
        local = LocalCluster.open(str(tmp_path / "before"))
        async with KeyValueClient(local.client()) as client:
            assert await client.get_value(b"orders/1") == b"order"
    finally:
        up.send_signal(signal.SIGINT)
        await up.communicate()

    # As after a recovery and a replacement: n1's list is outdated, and the others have none.
    members = load(str(configs[0]), {}).cluster.initial_members
    outdated = {"n1": members["n1"], "n2": members["n2"], "gone": "127.0.0.1:1"}
    for config, listed in zip(configs, (outdated, {}, {}), strict=True):
        sections = tomllib.loads(config.read_text())
        sections["cluster"]["initial_members"] = listed
        config.write_text(render(sections))
    voters = ",".join(f"{name}={address}" for name, address in members.items())
    for step in (trial, restore):
        line = re.sub(r"--initial-members \S+", f"--initial-members {voters}", step)
        line = re.sub(r"--backup \S+", f"--backup {name}", line)
        for config in configs:
            done = replog(*arguments(line.replace("replog.toml", str(config)), index))
            assert done.code == 0, done.err
    async with running(configs) as (_, store):
        assert await keys_of(store) == ORDERS
        assert await store.put(b"k", b"") > lost


@pytest.mark.parametrize("data_format", [1, 2, 3])
async def test_a_snapshot_that_an_earlier_release_exported_is_restored(data_format, tmp_path):
    configs = configure(tmp_path / "new", "x")

    restore_all(GUIDE.parents[1] / "tests" / "data" / "compat" / f"format-{data_format}" / "kv.snap", configs)

    async with running(configs) as ((node,), _):
        assert len(node.state_machine) > 0
        assert node.state_machine.revision > 10**15
