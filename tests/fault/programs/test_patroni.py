"""PostgreSQL that Patroni keeps available with the help of replog: no acknowledged transaction is
lost, whichever process is killed.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from replog.server.local import LocalCluster
from tests.fault.programs import postgres
from tests.fault.programs.postgres import Inserting, Server
from tests.integration.restore.clusters import replog, restore_all

MakeCluster = Callable[..., LocalCluster]
pytestmark = [
    pytest.mark.long,
    pytest.mark.fault,
    pytest.mark.slow,
    pytest.mark.timeout(400),
    pytest.mark.skipif(bool(postgres.MISSING), reason=postgres.MISSING),
]
_FROZEN_SECONDS = 25
_SECONDS = 90
"""Until a standby has taken over. Patroni waits for 20 s until it holds a primary for dead."""


def until(condition: Callable[[], bool], made: list[Server]) -> None:
    deadline = time.monotonic() + _SECONDS
    while not condition():
        logs = "\n".join((server.directory / "log").read_text()[-2000:] for server in made)
        assert time.monotonic() < deadline, logs
        time.sleep(0.2)


def has_standby(made: list[Server]) -> bool:
    """Whether a standby has all that was acknowledged, so that the primary may die."""
    # Patroni writes its name to the store two seconds after PostgreSQL has it. Until then it would
    # let nobody take over.
    if not any(server.status().get("sync_standby") for server in made):
        return False
    for server in made:
        members = server.status().get("replication", [])
        if any(member["sync_state"] in ("sync", "quorum") for member in members):
            return server.is_primary
    return False


def write(inserting: Inserting, count: int, made: list[Server]) -> None:
    wanted = len(inserting.acknowledged) + count
    while len(inserting.acknowledged) < wanted:
        until(inserting.insert, made)


async def test_no_acknowledged_transaction_is_lost_whoever_is_killed(make_cluster: MakeCluster) -> None:
    cluster = make_cluster()
    cluster.start_all()
    await cluster.wait_leader()
    await asyncio.to_thread(kill_everybody_once, cluster)
    await cluster.disconnect()


def write_while_frozen(inserting: Inserting, cluster: LocalCluster, made: list[Server]) -> None:
    """While no node of replog answers, the primary goes on, for longer than its leadership lasts.

    It may do so because it reaches all other servers (Patroni's `failsafe_mode`).
    """
    (primary,) = [server for server in made if server.is_primary]
    for node_id in cluster.nodes:
        cluster.pause(node_id)
    ends = time.monotonic() + _FROZEN_SECONDS
    while time.monotonic() < ends:
        write(inserting, 10, made)
        time.sleep(0.1)
    assert primary.is_primary
    for node_id in cluster.nodes:
        cluster.resume(node_id)
    write(inserting, 200, made)


def kill_everybody_once(cluster: LocalCluster) -> None:
    with postgres.servers(cluster.addresses) as made:
        for server in made:
            server.start()
        until(lambda: has_standby(made), made)
        inserting = Inserting(made)
        inserting.ask("CREATE TABLE kept (number integer PRIMARY KEY)")
        for node_id in cluster.nodes:
            write(inserting, 200, made)
            cluster.kill(node_id)
            write(inserting, 200, made)
            cluster.start(node_id)
        write_while_frozen(inserting, cluster, made)
        for kill in (Server.kill, Server.kill_postgres):
            until(lambda: has_standby(made), made)
            write(inserting, 200, made)
            until(lambda: has_standby(made), made)  # the primary may have begun anew meanwhile
            (primary,) = [server for server in made if server.is_primary]

            kill(primary)
            write(inserting, 200, made)

            if kill is Server.kill:
                primary.start()
        inserting.close()
        lost = inserting.acknowledged - inserting.numbers()

    assert not lost
    assert len(inserting.acknowledged) > 1500


async def test_running_servers_resynchronise_after_a_restore(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster()
    cluster.start_all()
    await cluster.wait_leader()
    await asyncio.to_thread(restore_under_patroni, cluster, tmp_path / "backup.rbk")
    await cluster.disconnect()


def restore_under_patroni(cluster: LocalCluster, backup: Path) -> None:
    """Each Patroni serves `/config` from a cache that a watch keeps current."""
    with postgres.servers(cluster.addresses, count=2) as made:

        def until_all_see(note: str) -> None:
            until(lambda: all(server.request("GET", "/config").get("note") == note for server in made), made)

        def publish(note: str) -> None:
            until(lambda: made[0].request("PATCH", "/config", {"note": note}).get("note") == note, made)
            until_all_see(note)

        for server in made:
            server.start()
        until(lambda: has_standby(made), made)
        publish("in the backup")
        done = replog("backup", "create", backup, "--endpoints", ",".join(cluster.addresses))
        assert done.code == 0, done.err
        publish("lost")

        cluster.kill(*cluster.nodes)
        restore_all(backup, [node.config_path for node in cluster.nodes.values()], "--force")
        cluster.start_all()

        until_all_see("in the backup")
        publish("after the restore")
        until(lambda: has_standby(made), made)
