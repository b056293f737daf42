"""A restore gives the acknowledged state, or refuses before it serves and names a remedy."""

import asyncio
import json
import re
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace

import pytest

from replog import BytesSnapshot, Node, StateMachine
from replog.errors import ReplayDiverged
from replog.events import EventLogService, protocol
from replog.kv import KeyValueStore, commands
from replog.restore import plan_restore
from replog.server.config_file import load
from tests.compat.test_backup_format import FIXTURE
from tests.integration.backup.support import PUBLIC, shipped
from tests.integration.cluster_of_nodes import until
from tests.integration.restore.clusters import configure, replog, restore_all

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("old_versions")]


class Till(StateMachine):
    """Adds up amounts. Its results do not show the total, so only a digest finds a difference."""

    def __init__(self, rounding=int):
        self.total, self.rounding = 0, rounding

    def apply(self, entry):
        self.total += self.rounding(float(entry.payload))
        return b""

    def snapshot(self):
        return BytesSnapshot(b"%d" % self.total)

    def restore(self, source):
        self.total = int(source.read())

    def state_digest(self):
        return b"%d" % self.total


def node_of(config, machine, **settings):
    found = load(str(config), {})
    return Node(found.cluster, replace(found.node, **settings), machine)


@asynccontextmanager
async def started(configs, rounding):
    async with AsyncExitStack() as stack:
        yield [
            await stack.enter_async_context(node_of(each, Till(rounding), code_version=rounding.__name__))
            for each in configs
        ]


async def totals(configs, rounding):
    """The totals that the nodes serve. Raises the error with which one of them stops."""
    async with started(configs, rounding) as nodes:
        await until(lambda: any(each.failure for each in nodes) or not any(each.not_ready_reason() for each in nodes))
        if failure := next((each.failure for each in nodes if each.failure), None):
            raise failure
        return {each.state_machine.total for each in nodes}


async def back_up(directory, **settings):
    """Write the backups `continuous` and `single` of a total of 6, and return their last index."""
    settings |= {"backup_to": str(directory / "continuous"), "backup_interval_seconds": 0.1}
    async with started(configure(directory / "old", "n1", **settings), int) as (node,):
        await shipped(node)
        await node.propose(b"1")
        await shipped(node)
        await node.propose_many([b"2.9", b"3"])
        await shipped(node)
        await node.create_backup(directory / "single")
        return node.applied_index


@pytest.mark.parametrize("source", ["single", "continuous"])
async def test_a_replay_with_another_outcome_is_refused_and_the_former_code_starts(tmp_path, source):
    await back_up(tmp_path)
    new = configure(tmp_path / "new", "a")
    await asyncio.to_thread(restore_all, tmp_path / source, new)

    with pytest.raises(ReplayDiverged, match="code version int"):
        await totals(new, round)

    assert await totals(new, int) == {6}
    assert await totals(new, round) == {6}
    assert "needs:" not in plan_restore(tmp_path / source).describe()


def rounding_till():
    return Till(round)


@pytest.mark.long
@pytest.mark.parametrize(
    ("app", "version", "options", "is_refused"),
    [
        ("rounding_till", "round", [], True),
        ("rounding_till", "round", ["--no-check"], False),
        ("Till", "refactored", [], False),
        ("Till", "int", [], False),
        ("NotInstalled", "round", [], False),
    ],
)
async def test_a_restore_changes_nothing_if_the_installed_code_will_refuse_it(
    app, version, options, is_refused, tmp_path, monkeypatch
):
    await back_up(tmp_path)
    new = configure(tmp_path / "new", "a", code_version=version)
    monkeypatch.setenv("REPLOG_APP", f"{__name__}:{app}")

    done = await asyncio.to_thread(replog, "backup", "restore", tmp_path / "single", "--config", *new, *options)

    assert (bool(done.code), "--no-check" in done.err) == (is_refused, is_refused), done.err
    assert any((tmp_path / "new").rglob("*.snap")) != is_refused
    if not is_refused:
        assert await totals(new, int) == {6}


async def test_a_point_between_two_records_names_its_code_and_a_point_for_other_code(tmp_path):
    last = await back_up(tmp_path)

    text = plan_restore(tmp_path / "continuous", to_index=last - 1).describe()

    assert "needs: code version int python" in text
    assert f"entries {last - 1} to {last - 1}" in text
    assert "!" not in text
    assert f"--to-index {last - 2}" in text
    assert "needs:" not in plan_restore(tmp_path / "continuous", to_index=last - 2).describe()


async def test_an_unverified_point_is_served_only_by_the_code_that_wrote_it(tmp_path):
    last, new = await back_up(tmp_path), configure(tmp_path / "new", "a")
    await asyncio.to_thread(restore_all, tmp_path / "continuous", new, "--to-index", last - 1)

    with pytest.raises(ReplayDiverged, match="code version int"):
        async with started(new, round):
            pytest.fail("the node has started")

    assert await totals(new, int) == {3}


@pytest.mark.parametrize("source", ["after", "continuous"])
async def test_after_a_change_of_code_the_new_code_alone_restores_the_backup(tmp_path, source):
    await back_up(tmp_path)
    async with started([tmp_path / "old" / "n1.toml"], round) as (node,):
        await node.propose(b"0.9")
        await until(lambda: len([*tmp_path.glob("continuous/*/snapshots/*.rbk")]) > 1)
        await node.create_backup(tmp_path / "after")
    new = configure(tmp_path / "new", "a")

    await asyncio.to_thread(restore_all, tmp_path / source, new)

    assert await totals(new, round) == {7}
    assert "code version round" in replog("backup", "list", tmp_path / source).out


async def test_a_point_that_needs_two_code_versions_says_so(tmp_path):
    await back_up(tmp_path)
    snapshots = {*tmp_path.glob("continuous/*/snapshots/*")}
    async with started([tmp_path / "old" / "n1.toml"], round) as (node,):
        await node.propose(b"0.9")
    for path in {*tmp_path.glob("continuous/*/snapshots/*")} - snapshots:
        path.unlink()

    assert "! the code versions int python" in plan_restore(tmp_path / "continuous").describe()


async def test_the_log_marks_where_the_code_changed(tmp_path):
    await back_up(tmp_path)
    for rounding, amount in ((round, b"0.9"), (int, b"4")):
        async with started([tmp_path / "old" / "n1.toml"], rounding) as (node,):
            await node.propose(amount)
            await shipped(node)

    def log(*options):
        lines = replog("backup", "log", tmp_path / "continuous", *options).out.splitlines()
        return [re.sub(r" python-[\d.]+", "", line.split(maxsplit=2)[2]) for line in lines]

    first, second = (f"---- from here on, the code is {each} ----" for each in ("round", "int, in place of round"))
    assert log("--limit", "3") == ["3", first, "0.9", second, "4"]
    assert log("--limit", "1") == [second, "4"]
    assert log("--grep", "2.9") == ["2.9", first, second]
    rows = map(json.loads, replog("backup", "log", tmp_path / "continuous", "--json").out.splitlines())
    assert [each["code_version"].split()[0] for each in [*rows][-2:]] == ["round", "int"]


def test_the_replay_of_a_backup_without_outcomes_is_called_unverified():
    assert "the replay of entries 5 to 8 is unverified" in plan_restore(FIXTURE / "continuous").describe()


async def test_the_receipts_of_an_encrypted_backup_have_no_checksums_of_its_data(tmp_path):
    await back_up(tmp_path, backup_recipients=[PUBLIC])

    receipts = [json.loads(path.read_text()) for path in tmp_path.glob("continuous/*/log/*.json")]

    assert receipts
    assert not any(each["manifest"].get("outcomes") for each in receipts)


async def back_up_service(directory, machine, command, **settings):
    """Write the backup `continuous`, and return an index that it has no checksums for."""
    (config,) = configure(directory / "old", "n1", backup_to=str(directory / "continuous"), backup_interval_seconds=0.1)
    async with node_of(config, machine, **settings) as node:
        await shipped(node)
        await node.propose_many([command] * 2)
        await shipped(node)
        return node.applied_index - 1


async def test_no_point_of_the_key_value_store_needs_certain_code(tmp_path):
    index = await back_up_service(tmp_path, KeyValueStore(), commands.encode_put(b"k", b"v"))

    assert "code" not in " ".join(plan_restore(tmp_path / "continuous", to_index=index).notes)


DELETION = protocol.pack(protocol.DeleteConsumer("mailer"))


async def test_the_event_log_serves_any_point_that_was_recorded_with_another_python(tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("replog.node.code_version.sys", SimpleNamespace(version_info=(3, 9)))
        index = await back_up_service(tmp_path, EventLogService(), DELETION, cluster_version_max=13)
    assert plan_restore(tmp_path / "continuous").code_version.endswith("python-3.9")
    new = configure(tmp_path / "new", "a")

    await asyncio.to_thread(restore_all, tmp_path / "continuous", new, "--to-index", index)

    async with node_of(new[0], EventLogService()) as node:
        await node.propose(DELETION)


@pytest.mark.long
async def test_the_check_tries_a_built_in_service_that_has_another_code_version(tmp_path, monkeypatch):
    index = await back_up_service(tmp_path, EventLogService(), DELETION, code_version="before")
    (config,) = configure(tmp_path / "new", "a")
    command = ("backup", "restore", tmp_path / "continuous", "--config", config, "--to-index", index, "--check")
    monkeypatch.setenv("REPLOG_APP", "events")

    refused = await asyncio.to_thread(replog, *command)
    assert refused.code
    assert "needs: code version before" in refused.err

    monkeypatch.setenv("REPLOG_CODE_VERSION", "before")
    assert (await asyncio.to_thread(replog, *command)).code == 0
